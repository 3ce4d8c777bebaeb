"""The raw data of a run: one JSON line per event, written as it happens.

Every event has `event` and `at`, and most have `job`. The programs log `start` and `step`. The benchmark logs `begin`,
`fault`, `state` (the job's state changed during a recovery), `operator`, `end` and `weights`.
"""

from __future__ import annotations

import json
import threading
from pathlib import Path
from typing import Any

from bench.goodput.project.gpu import now

Event = dict[str, Any]


class Record:
    """Threads may share it. `programs` is the file to which the programs append their events."""

    def __init__(self, file: Path, programs: Path) -> None:
        self._file, self._programs = file, programs
        self._copied, self._lock, self._zero = 0, threading.RLock(), now()
        self._newest: dict[tuple[str, str, int], Event] = {}
        file.write_text("")

    def add(self, event: str, **fields: Any) -> float:
        """Record an event of the benchmark, and return its time."""
        at = now()
        self._append(json.dumps({"event": event, "at": at, **fields}).encode() + b"\n")
        if event == "begin":
            self._zero = at
        return at

    def say(self, text: str) -> None:
        minutes, seconds = divmod(int(now() - self._zero), 60)
        print(f"{minutes:3}:{seconds:02}  {text}", flush=True)

    def newest(self, event: str, job: str, rank: int = 0) -> Event:
        """A program's newest event of this kind. If there is none, its time is 0."""
        self.collect()
        return self._newest.get((event, job, rank), {"at": 0.0})

    def collect(self) -> None:
        """Copy the programs' new events."""
        with self._lock, self._programs.open("rb") as programs:
            programs.seek(self._copied)
            data = programs.read()
            lines = data[: data.rfind(b"\n") + 1]
            self._copied += len(lines)
            self._append(lines)
            for event in map(json.loads, lines.splitlines()):
                self._newest[event["event"], event["job"], event.get("rank", 0)] = event

    def _append(self, lines: bytes) -> None:
        with self._lock, self._file.open("ab") as file:
            file.write(lines)


def read(file: Path) -> list[Event]:
    return sorted(map(json.loads, file.read_text().splitlines()), key=lambda event: event["at"])
