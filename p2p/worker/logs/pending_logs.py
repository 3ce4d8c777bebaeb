"""A file that lists the finished attempts whose logs could not be stored, so that a restarted node tries again.

Like the logs themselves, it is not fsynced. Blocks. Thread-safe.
"""

from __future__ import annotations

import json
import logging
import threading
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from config.atomic_files import write_atomically
from p2p.worker.attempt.local_job import Key

log = logging.getLogger(__name__)


class LogSource(NamedTuple):
    """An attempt whose logs are to be stored. `final` means that it has finished and its files are complete."""

    job: str
    attempt: int
    rank: int
    final: bool

    @property
    def key(self) -> Key:
        return self.job, self.attempt


class PendingLogs:
    """Each line is a JSON list of attempts."""

    def __init__(self, path: Path) -> None:
        self._path, self._lock = path, threading.Lock()
        self._listed: dict[Key, LogSource] = {}

    def __contains__(self, source: LogSource) -> bool:
        """Does not block."""
        return self._listed.get(source.key) == source

    def load(self) -> list[LogSource]:
        with self._lock:
            with suppress(OSError):
                for line in self._path.read_bytes().splitlines():
                    with suppress(ValueError, TypeError):  # half a line, after a power cut
                        self._listed.update({source.key: source for source in map(LogSource._make, json.loads(line))})
            return list(self._listed.values())

    def add(self, sources: Collection[LogSource]) -> None:
        with self._lock:
            self._listed.update({source.key: source for source in sources})
            try:
                with self._path.open("a", encoding="utf-8") as file:
                    file.write("\n" + json.dumps(list(sources)))
            except OSError as error:
                log.warning("a restart would forget to store the logs of %d attempts: %s", len(sources), error)

    def remove(self, sources: Iterable[LogSource]) -> None:
        with self._lock, suppress(OSError):  # storing a log again is harmless
            if not [self._listed.pop(source.key) for source in sources if source in self]:
                return
            if not self._listed:
                self._path.unlink()
                return
            write_atomically(self._path, json.dumps(list(self._listed.values())).encode())
