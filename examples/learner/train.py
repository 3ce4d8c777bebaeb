"""`train`: trains a network from scratch by self-play, in a single job that resumes from checkpoints.

A round plays `ROUND` games, trains on the games of the last `WINDOW` rounds and measures the network. An attempt writes
a checkpoint to `$P2P_CHECKPOINT_DIR` once a minute, and when it receives a stop signal.
"""

from __future__ import annotations

import json
import os
import shutil
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from threadpoolctl import threadpool_limits

from .errors import ExampleError, Stopped
from .game import Rules, load_rules
from .judging import accuracy, load_positions, match
from .models import Model, load_model, new_model
from .network import Loss
from .report import write_json
from .selfplay import Lessons, play
from .stop import StopRequest
from .training import learn

ROUND, WINDOW = 500, 10
GAMES_A_STEP = 3  # games per training step
SAVE_SECONDS = 60.0
MATCH_PAIRS, MATCH_SIMULATIONS = 50, 32
NETWORK = "network.npz"


@dataclass(frozen=True, slots=True, kw_only=True)
class TrainOptions:
    """`checkpoints` and `outputs` are directories provided by the orchestrator, or None to save nothing."""

    game: str
    games: int
    simulations: int
    seed: int
    folder: Path
    checkpoints: Path | None
    outputs: Path | None


def run(options: TrainOptions, stop: StopRequest) -> None:
    """Trains until the network has played `options.games` games. Raises Stopped, ExampleError."""
    # More threads are slower on such small matrices, and would make sums depend on the thread count.
    with threadpool_limits(1):
        training = Training(load_rules(options.game), options)
        training.resume()
        try:
            while training.games < options.games:
                training.round(stop)
                training.save(every=SAVE_SECONDS)
        except Stopped:
            training.save()
            raise
        training.finish()


class Training:
    def __init__(self, rules: Rules, options: TrainOptions) -> None:
        self._rules, self._options = rules, options
        self._positions = load_positions(rules, options.game)
        self.network = new_model(rules, seed=options.seed)
        self.games, self.rounds = 0, 0
        self._lessons: list[Lessons] = []  # of the last rounds
        self._spent = 0.0  # seconds, by earlier attempts
        self._began = self._saved_at = time.monotonic()

    def resume(self) -> None:
        """Loads the newest checkpoint, if there is one. Raises ExampleError if it cannot be read."""
        saved = sorted(self._options.checkpoints.iterdir()) if self._options.checkpoints is not None else []
        if not saved:
            return
        try:
            state = json.loads((saved[-1] / "state.json").read_text(encoding="utf-8"))
            self.network = load_model(saved[-1] / NETWORK)
            self._lessons = [Lessons.load(saved[-1] / f"lessons{number}.npz") for number in range(state["lessons"])]
            self.games, self.rounds, self._spent = state["games"], state["rounds"], state["seconds"]
        except (OSError, ValueError, KeyError) as error:
            raise ExampleError(f"the checkpoint {saved[-1].name} cannot be read: {error!r}") from error
        print(f"resuming after {self.games} games", flush=True)

    @property
    def seconds(self) -> float:
        return self._spent + time.monotonic() - self._began

    def round(self, stop: StopRequest) -> None:
        """Plays and trains for one round, which depends only on the seed, the round's number and the network. May raise
        Stopped between two moves, which discards the round."""
        rng = np.random.default_rng([self._options.seed, self.rounds])
        games = min(ROUND, self._options.games - self.games)
        simulations = self._options.simulations
        new = play(self._rules, self.network, games, simulations=simulations, rng=rng, before_move=stop.check)
        self._lessons = [*self._lessons, new][-WINDOW:]
        loss = learn(self._rules, self.network, Lessons.joined(self._lessons), steps=-(-games // GAMES_A_STEP), rng=rng)
        self.games += games
        self.rounds += 1
        self._tell(loss)

    def _accuracy(self, network: Model) -> float | None:
        """Returns None for a game without solved positions."""
        return None if self._positions is None else round(accuracy(self._rules, network, self._positions), 4)

    def _tell(self, loss: Loss) -> None:
        done, total = self.games, self._options.games
        progress = {
            "kind": "training",
            "game": self._options.game,
            "done": done,
            "total": total,
            "percent": round(100 * done / total, 1),
            "elapsed_seconds": round(self.seconds, 1),
            "eta_seconds": round(self.seconds / done * (total - done), 1),
            "accuracy": self._accuracy(self.network),
            "policy_loss": round(loss.policy, 4),
            "value_loss": round(loss.value, 4),
        }
        write_json(self._options.folder / "progress.json", progress)
        print("game {done} of {total}: accuracy {accuracy}".format_map(progress), flush=True)

    def finish(self) -> None:
        """Plays the network against the untrained one, then saves it and writes the result."""
        first = new_model(self._rules, seed=self._options.seed)
        rng = np.random.default_rng(self._options.seed)
        score = match(self._rules, self.network, first, MATCH_PAIRS, simulations=MATCH_SIMULATIONS, rng=rng)
        if self._options.outputs is not None:
            self.network.save(self._options.outputs / NETWORK)
        result: dict[str, Any] = {
            "kind": "training",
            "game": self._options.game,
            "games": self.games,
            "seed": self._options.seed,
            "seconds": round(self.seconds, 1),
            "newest_against_first": score._asdict(),
            "first_accuracy": self._accuracy(first),
            "newest_accuracy": self._accuracy(self.network),
        }
        write_json(self._options.folder / "result.json", result)
        print(f"against the first network: {score.wins} won, {score.draws} drawn, {score.losses} lost", flush=True)

    def save(self, *, every: float = 0.0) -> None:
        """Writes a checkpoint, unless the last one is less than `every` seconds old."""
        if self._options.checkpoints is None or time.monotonic() - self._saved_at < every:
            return
        target = self._options.checkpoints / f"{self.rounds:06d}"
        if not self.rounds or target.exists():
            return
        self._saved_at = time.monotonic()
        aside = self._options.folder / f"saving-{os.getpid()}"
        shutil.rmtree(aside, ignore_errors=True)
        aside.mkdir(parents=True)
        self.network.save(aside / NETWORK)
        for number, lessons in enumerate(self._lessons):
            lessons.save(aside / f"lessons{number}.npz")
        state = {"games": self.games, "rounds": self.rounds, "seconds": self.seconds, "lessons": len(self._lessons)}
        write_json(aside / "state.json", state)
        aside.rename(target)
