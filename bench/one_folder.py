"""Runs the kinds of the shipped loop as plain processes in one folder: the reference of `bench.shipped_loop`.

A version is the directory of the program that wrote it, and an input is a link to that directory. Nothing is copied,
synced or deleted.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections import Counter, defaultdict
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any

from bench.harness import ROOT


class OneFolder:
    """The kinds are in the order of their stages. Each has `populate.total`, or a `populate.after` with one name."""

    def __init__(self, folder: Path, kinds: dict[str, Any]) -> None:
        self._folder, self._kinds = folder, kinds
        self._versions: defaultdict[str, list[Path]] = defaultdict(list)
        self._started: Counter[str] = Counter()
        self._used: Counter[str] = Counter()  # by kind: the versions that existed when its last program started
        self._running: dict[Future[Path], str] = {}

    def run(self, slots: int) -> dict[str, list[Path]]:
        """Runs until nothing is due. Returns the versions of each name."""
        last_first = list(reversed(self._kinds))
        with ThreadPoolExecutor(slots) as threads:
            while True:
                while len(self._running) < slots and (name := next(filter(self._is_due, last_first), None)):
                    self._running[threads.submit(_run_program, *self._prepare(name))] = name
                if not self._running:
                    return self._versions
                for done in wait(self._running, return_when=FIRST_COMPLETED).done:
                    self._publish(self._kinds[self._running.pop(done)], done.result())

    def _is_due(self, name: str) -> bool:
        rule = self._kinds[name]["populate"]
        if "after" not in rule:
            return bool(self._started[name] < rule["total"])
        ((trigger, least),) = rule["after"].items()
        return name not in self._running.values() and len(self._versions[trigger]) - self._used[name] >= least

    def _prepare(self, name: str) -> tuple[list[str], Path]:
        """The command of the kind's next program, and its directory with the inputs."""
        kind = self._kinds[name]
        self._started[name] += 1
        for trigger in kind["populate"].get("after", ()):
            self._used[name] = len(self._versions[trigger])
        (place := self._folder / f"{name}-{self._started[name]}").mkdir()
        for path, reference in kind["inputs"].items():
            source, _, which = reference.partition("@")
            if which != "latest":
                (place / path).mkdir()
                for number, version in list(enumerate(self._versions[source]))[-int(which.removeprefix("last")) :]:
                    (place / path / f"{number:08d}").symlink_to(version)
            elif self._versions[source]:
                (place / path).symlink_to(self._versions[source][-1])
        params = kind["params"] | {"seed": self._started[name]}
        return [sys.executable if word == "p2p-python" else word.format(**params) for word in kind["command"]], place

    def _publish(self, kind: dict[str, Any], place: Path) -> None:
        result, gate = json.loads((place / "result.json").read_text()), kind.get("publish_if")
        if not isinstance(gate, dict) or all(result[number] >= least for number, least in gate.items()):
            self._versions[kind["publish"]].append(place)


def _run_program(command: list[str], place: Path) -> Path:
    env = os.environ | {"PYTHONPATH": str(ROOT), "P2P_JOB_DIR": str(place)}
    subprocess.run(command, cwd=place, env=env, stdout=subprocess.DEVNULL, check=True)
    return place
