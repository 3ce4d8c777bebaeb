"""The four steps of `fleet`. Each returns the numbers of its result, the most telling one first.

A step depends only on its seed and its input folders, so a retry gives the same result on any node.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar
from zipfile import BadZipFile

import numpy as np

from . import ladder
from .errors import ExampleError
from .game import load_rules
from .judging import match, measured_accuracy
from .models import Model, load_model, new_model
from .report import Progress, write_json
from .selfplay import AT_ONCE, Lessons, play
from .training import learn

GAMES, NETWORK, LADDER = Path("games.npz"), Path("network.npz"), Path("ladder")
UNTRAINED_SEED = 0  # all steps must agree on the network that plays before the first promotion
Result = dict[str, float | None]
Loaded = TypeVar("Loaded")


class Steps:
    """`folder` gets the progress reports. All steps raise ExampleError and OSError."""

    def __init__(self, game: str, seed: int, folder: Path) -> None:
        self._game, self._rules = game, load_rules(game)
        self._rng = np.random.default_rng(seed)
        self._folder = folder

    def selfplay(self, *, games: int, simulations: int) -> Result:
        report = Progress(self._folder, "selfplay")
        lessons = play(
            self._rules,
            self._network_or_untrained("best"),
            games,
            simulations=simulations,
            rng=self._rng,
            on_ended=lambda ended: report(done=ended, total=games),
        )
        lessons.save(GAMES)
        return {"games": games, "moves_per_game": round(len(lessons) / games, 2)}

    def training(self, *, steps: int) -> Result:
        files = sorted(Path("games").glob(f"*/{GAMES}"))
        if not files:
            raise ExampleError(f"there are no games to learn from: expected games/*/{GAMES}")
        window = Lessons.joined([_read(Lessons.load, file) for file in files])
        network, report = self._network_or_untrained("previous"), Progress(self._folder, "training")
        loss = learn(
            self._rules,
            network,
            window,
            steps=steps,
            rng=self._rng,
            on_step=lambda step, _loss: report(step=step, steps=steps),
        )
        network.save(NETWORK)
        return {
            "accuracy": measured_accuracy(self._rules, self._game, network),
            "policy_loss": round(loss.policy, 4),
            "value_loss": round(loss.value, 4),
        }

    def evaluation(self, *, games: int, simulations: int) -> Result:
        """Always writes the candidate. The kind's `publish_if` decides whether it is promoted."""
        candidate = _read(load_model, "candidate" / NETWORK)
        win_rate = self.win_rate(candidate, self._network_or_untrained("best"), games=games, simulations=simulations)
        candidate.save(NETWORK, only_to_play=True)
        return {"win_rate": round(win_rate, 4)}

    def tournament(self, *, games: int, simulations: int) -> Result:
        """Plays `games` games against each rung. The first rung is the untrained network."""
        best, previous = _read(load_model, "best" / NETWORK), "previous" / LADDER
        shutil.rmtree(LADDER, ignore_errors=True)  # an interrupted attempt may have left a part
        LADDER.mkdir()
        for file in previous.glob("*.npz"):
            shutil.copyfile(file, LADDER / file.name)
        if not ladder.rungs(LADDER):
            ladder.add(LADDER, new_model(self._rules, seed=UNTRAINED_SEED), elo=0)
        win_rates = {
            elo: self.win_rate(best, _read(load_model, file), games=games, simulations=simulations)
            for elo, file in ladder.rungs(LADDER).items()
        }
        elo = ladder.rating(win_rates, games)
        ladder.add(LADDER, best, elo=elo)
        result: Result = {"elo": elo, "accuracy": measured_accuracy(self._rules, self._game, best)}
        write_json(LADDER / "best.json", {**result, "win_rates_by_elo": win_rates})
        return result

    def win_rate(self, first: Model, second: Model, *, games: int, simulations: int) -> float:
        """The share of the points that `first` takes. An odd number of games is rounded up."""
        pairs, points = -(-games // 2), 0.0
        for done in range(0, pairs, AT_ONCE):  # the search's memory grows with the size of a batch
            batch = min(AT_ONCE, pairs - done)
            points += match(self._rules, first, second, batch, simulations=simulations, rng=self._rng).points
        return points / (2 * pairs)

    def _network_or_untrained(self, folder: str) -> Model:
        """Only an empty folder means a fresh start. One with other files must not silently reset the training."""
        if any(Path(folder).glob("*")):
            return _read(load_model, folder / NETWORK)
        return new_model(self._rules, seed=UNTRAINED_SEED)


def _read(load: Callable[[Path], Loaded], file: Path) -> Loaded:
    try:
        return load(file)
    except (OSError, ValueError, KeyError, EOFError, BadZipFile) as error:
        raise ExampleError(f"cannot read {file}: {error}; drop that version with `p2pctl files drop`") from error
