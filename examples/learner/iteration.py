"""One turn of the loop: several `play` jobs use the best network so far, then one `improve` job trains it.

    play  play  play  play      each outputs training data from its games
       \\    |     |    /
          improve               trains on the last `WINDOW` turns; the new network plays the next games
       /    |     |    \\       only if it beats the best one in a gauntlet
    play  play  play  play

The loop's state is a directory that each `improve` job passes to the next. A turn depends only on the seed, the turn's
number and that directory, so a retried step gives the same result on any node.
"""

from __future__ import annotations

import json
import shutil
import time
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Self

import numpy as np

from .elo import elo_difference, rate
from .errors import ExampleError
from .game import Rules, load_rules
from .judging import Score, gauntlet, match, measured_accuracy, sample_game
from .models import Model, load_model, new_model
from .report import Progress, write_json
from .selfplay import Lessons, play
from .training import learn

WINDOW = 8  # turns whose games are used for training
GAMES_A_STEP = 3  # games per training step
SIMULATIONS = 32  # per move, in a gauntlet
LESSONS, TRAINED, STATE = "lessons.npz", "trained.npz", "state.json"
MOST_RATED, RATING_PAIRS = 6, 20


@dataclass(slots=True)
class State:
    """The loop's progress. Version 0 is the untrained network. Other versions are numbered by the turn that promoted
    them."""

    game: str
    seed: int
    turn: int = 0
    games: int = 0
    versions: list[int] = field(default_factory=lambda: [0])
    elo: float = 0.0  # of the best version: the sum of the gains at each promotion

    @classmethod
    def found(cls, earlier: Path, *, game: str, seed: int) -> tuple[Self, Path | None]:
        """Returns the state stored under `earlier` and its directory, or a new state and None."""
        for file in earlier.rglob(STATE):
            state = cls(**json.loads(file.read_text(encoding="utf-8")))
            if (state.game, state.seed) != (game, seed):
                raise ExampleError(f"this is the loop of {state.game} with --seed {state.seed}")
            return state, file.parent
        return cls(game, seed), None


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    """A step's directories: the loop's `state`, the outputs of `earlier` steps, its own `outputs`, and the `folder` for
    its progress and result."""

    game: str
    seed: int
    state: Path
    earlier: Path
    outputs: Path
    folder: Path


def play_games(step: Step, *, part: int, games: int, simulations: int) -> None:
    """`play`: plays `games` games with the best network. Each `part` of a turn plays different games."""
    began, rules = time.monotonic(), load_rules(step.game)
    state, left = State.found(step.state, game=step.game, seed=step.seed)
    best = new_model(rules, seed=step.seed) if left is None else _load(left / _name(state.versions[-1]))
    rng = np.random.default_rng([step.seed, state.turn + 1, part])
    tell = Progress(step.folder, "selfplay")
    lessons = play(
        rules, best, games, simulations=simulations, rng=rng, on_ended=lambda ended: tell(done=ended, total=games)
    )
    lessons.save(step.outputs / LESSONS)
    _tell(step, {"kind": "selfplay", "turn": state.turn + 1, "games": games, "positions": len(lessons)}, began)


def improve(step: Step, *, last: bool) -> None:
    """`improve`: trains on the games of recent turns and evaluates the result. The `last` turn also rates the versions
    in a round robin."""
    began, rules = time.monotonic(), load_rules(step.game)
    state, left = State.found(step.state, game=step.game, seed=step.seed)
    lessons = _lessons_of_this_turn(step.earlier)
    state.turn += 1
    state.games += lessons.games
    rng = np.random.default_rng([step.seed, state.turn])
    if left is None:
        best, network = (new_model(rules, seed=step.seed) for _ in range(2))  # two copies, since one is trained
        best.save(step.outputs / _name(0), only_to_play=True)
    else:
        best, network = _load(left / _name(state.versions[-1])), _load(left / TRAINED)
        for file in [*sorted(left.glob("turn-*.npz"))[1 - WINDOW :], *left.glob("version-*.npz")]:
            shutil.copy(file, step.outputs)
    lessons.save(step.outputs / f"turn-{state.turn:04d}.npz")
    window = Lessons.joined([Lessons.load(file) for file in sorted(step.outputs.glob("turn-*.npz"))])
    steps, tell = -(-lessons.games // GAMES_A_STEP), Progress(step.folder, "training")
    loss = learn(
        rules,
        network,
        window,
        steps=steps,
        rng=rng,
        on_step=lambda number, loss: tell(step=number, steps=steps, policy_loss=loss.policy, value_loss=loss.value),
    )
    network.save(step.outputs / TRAINED)
    promoted, score = gauntlet(rules, network, best, simulations=SIMULATIONS, rng=rng)
    if promoted:
        state.versions.append(state.turn)
        state.elo += elo_difference(score.points, sum(score))[0]
        network.save(step.outputs / _name(state.turn), only_to_play=True)
    write_json(step.outputs / STATE, asdict(state))
    result: dict[str, Any] = {
        "kind": "training",
        "turn": state.turn,
        "games": state.games,
        "versions": len(state.versions),
        "promoted": promoted,
        "against_best": score._asdict(),
        "elo": round(state.elo),
        "accuracy": measured_accuracy(rules, step.game, network),
        "policy_loss": round(loss.policy, 4),
        "value_loss": round(loss.value, 4),
    }
    if last and len(state.versions) > 1:
        result |= _compared(rules, state, step.outputs, rng)
    _tell(step, result, began)


def _lessons_of_this_turn(earlier: Path) -> Lessons:
    """The training data from this turn's `play` jobs, in order of array index."""
    files = sorted(earlier.rglob(LESSONS), key=lambda file: (len(file.parent.name), file.parent.name))
    if not files:
        raise ExampleError("there are no games to learn from")
    return Lessons.joined([Lessons.load(file) for file in files])


def _compared(rules: Rules, state: State, folder: Path, rng: np.random.Generator) -> dict[str, Any]:
    """A round robin of the first version, the newest, and some between them."""
    chosen = np.linspace(0, len(state.versions) - 1, min(len(state.versions), MOST_RATED)).round().astype(int)
    versions = [state.versions[at] for at in chosen]
    networks = [_load(folder / _name(version)) for version in versions]
    points: dict[tuple[str, str], float] = {}
    against_first = Score(0, 0, 0)
    for at, network in enumerate(networks):
        for other in range(at):
            score = match(rules, network, networks[other], RATING_PAIRS, simulations=SIMULATIONS, rng=rng)
            points[str(versions[at]), str(versions[other])] = score.points
            points[str(versions[other]), str(versions[at])] = sum(score) - score.points
            if (other, at) == (0, len(networks) - 1):
                against_first = score
    ratings = rate([str(version) for version in versions], points, mean=0.0)
    first = ratings[str(versions[0])].elo
    accuracies = [measured_accuracy(rules, state.game, network) for network in networks]
    return {
        "newest_against_first": against_first._asdict(),
        "first_accuracy": accuracies[0],
        "newest_accuracy": accuracies[-1],
        "ratings": [
            {"version": version, "elo": round(rating.elo - first), "error": round(rating.error), "accuracy": right}
            for version, rating, right in zip(versions, ratings.values(), accuracies, strict=True)
        ],
        "sample_game": sample_game(rules, networks[-1], networks[0], simulations=SIMULATIONS),  # the newest moves first
    }


def _name(version: int) -> str:
    return f"version-{version:04d}.npz"


def _load(file: Path) -> Model:
    try:
        return load_model(file)
    except (OSError, ValueError, KeyError) as error:
        raise ExampleError(f"{file.name} is not a network of this loop: {error!r}") from error


def _tell(step: Step, numbers: dict[str, Any], began: float) -> None:
    result = {"game": step.game, **numbers, "seconds": round(time.monotonic() - began, 1)}
    write_json(step.folder / "result.json", result)
    print(", ".join(f"{name} {value}" for name, value in result.items() if not isinstance(value, list)), flush=True)
