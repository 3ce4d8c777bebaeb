"""Writes the programs of a plan into a folder, and observes them through their reports."""

from __future__ import annotations

import json
import shutil
from collections import Counter
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path
from typing import Any

from tests.cluster.features.shared_folder.plans import Plan
from tests.support.nodes import wait_until
from tests.support.ports import free_port


class Project:
    """The players play until `set_totals`, and the learner trains until `finish`."""

    def __init__(self, parent: Path, plan: Plan, *, game_seconds: float) -> None:
        self.plan = plan
        self.port = free_port()
        self.folder = parent / "project"
        self._control = parent / "control"
        self._control.mkdir(parents=True)
        shutil.copytree(Path(__file__).with_name("programs"), self.folder)
        values = asdict(plan) | {"control": str(self._control), "port": self.port, "game_seconds": game_seconds}
        (self.folder / "plan.json").write_text(json.dumps(values))

    def report(self, name: str) -> Any:
        path = self._control / name
        return json.loads(path.read_text()) if path.exists() else None

    def players(self) -> list[dict[str, Any]]:
        unstarted = {"played": 0, "is_done": False, "model": None}
        return [self.report(f"player{index}") or unstarted for index in range(len(self.plan.players))]

    def played(self) -> list[int]:
        return [player["played"] for player in self.players()]

    def used(self) -> list[list[int]]:
        """For each player, the numbers of the games in the learner's checkpoint."""
        return self.report("used") or [[] for _ in self.plan.players]

    def reached(self) -> list[int]:
        """For each player, the number after that of its newest used game."""
        return [max(numbers, default=-1) + 1 for numbers in self.used()]

    def wait(self, subject: str, condition: Callable[[], Any]) -> Any:
        """Fails as soon as a program crashes, or a game is used twice."""

        def check() -> Any:
            assert not self.report("crash"), self.report("crash")
            for player, numbers in enumerate(self.used()):
                repeated = [number for number, count in Counter(numbers).items() if count > 1]
                assert not repeated, f"games of player {player} were used twice: {repeated}"
            return condition()

        try:
            return wait_until(check)
        except AssertionError as error:
            error.add_note(f"Waited for {subject}. The learner reached {self.reached()} of {self.players()}.")
            raise

    def wait_for_games(self, counts: list[int]) -> None:
        self.wait(f"{counts} games", lambda: all(map(int.__ge__, self.reached(), counts)))

    def wait_for_new_games(self) -> None:
        """Waits until the learner has used a game of each player that does not exist yet."""
        histories = [player.history_games for player in self.plan.players]
        self.wait_for_games([count + 2 for count in map(max, self.played(), self.reached(), histories)])

    def set_totals(self, totals: list[int]) -> None:
        draft = self._control / "totals.tmp"
        draft.write_text(json.dumps(totals))
        draft.replace(self._control / "totals")

    def stop_players(self) -> None:
        self.set_totals(self.played())
        self.wait_for_players()
        self.set_totals(self.played())  # with the games that were in progress, in case a player restarts

    def wait_for_players(self) -> None:
        self.wait("the players to stop", lambda: all(player["is_done"] for player in self.players()))

    def forget(self, name: str) -> None:
        """Deletes a report of a program that no longer runs, or an instruction for it."""
        (self._control / name).unlink()

    def finish(self) -> dict[str, list[list[int]]]:
        """Returns the games that the learner has used, and those that it still stores."""
        self.wait_for_players()
        self.wait_for_games(self.report("totals"))
        self.wait("the last model", self._has_last_model_arrived)
        return self.stop_learner()

    def stop_learner(self) -> dict[str, list[list[int]]]:
        (self._control / "finish").touch()
        return self.wait("the result", lambda: self.report("result"))

    def _has_last_model_arrived(self) -> bool:
        games = sum(map(len, self.used()))
        pairs = zip(self.plan.players, self.players(), strict=True)
        return all(style.exits or player["model"] == games for style, player in pairs)
