"""A saver that consumes the games in a followed folder. See `savers`."""

from __future__ import annotations

import time
from pathlib import Path

from tests.unit.p2p.worker.snapshots.real_programs.savers import Saver, packed
from tests.unit.p2p.worker.snapshots.real_programs.states import GAMES, games_fingerprint


def game_name(number):
    return f"game-{number:06}.txt"


def game_data(number):
    return packed(number) * 3


class Learner(Saver):
    """Uses the oldest game, records that in a "log" or a "checkpoint", and then deletes the game. A game that returns
    is used twice."""

    VARIANTS = ("log", "log", "checkpoint")

    def recover(self):
        if self.variant == "log":
            done = len(self.disk.read(self.name)) // self.record_bytes
            self.disk.shorten(self.name, done * self.record_bytes)
        else:
            done = super().recover()
        if Path(GAMES, game_name(done)).exists():
            self._consume(done)
        return done

    def step(self, step):
        while not Path(GAMES, game_name(step + 1)).exists():  # a state names the next game, so that must exist
            time.sleep(0.001)
        game = min(Path(GAMES).iterdir()).read_bytes()
        assert game == game_data(step), f"step {step} got {game}"
        if self.variant == "log":
            self.append(self.name, self.data(step, self.record_bytes, game))
        else:
            self.replace(self.counter, packed(step))
        self._consume(step)

    def _consume(self, number):
        with self.disk.operation({GAMES: games_fingerprint(game_name(number + 1))}, has_times=False):
            Path(GAMES, game_name(number)).unlink()
