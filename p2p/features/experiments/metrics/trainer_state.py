"""The source for ``trainer_state.json`` of Hugging Face's Trainer.

Every ``checkpoint-N`` folder has such a file with the whole history so far, and old folders are deleted. One source
therefore reads all files of a run, and returns the entries that it has not returned yet.
"""

from __future__ import annotations

import os
import re
import time
from typing import Any

from coordination.jobs.experiments.number_text import with_numbers
from coordination.reads.experiments.curves import ReportedSample, numbers_of
from p2p.features.experiments.metrics.source import UnreadableSource
from p2p.job_folder.small_files import opened
from p2p.system.parsing import loads
from p2p.transfer.content import read_fully

FILE = "trainer_state.json"
MOST_BYTES = 32 << 20
STEP_ENTRIES = 2_000  # returned in one step
_CHECKPOINT = re.compile(r"(tmp-)?checkpoint-\d+")


def run_folder(path: str) -> str:
    """The Trainer's ``output_dir`` that has this file."""
    folder = path.rpartition("/")[0]
    parent, _, name = folder.rpartition("/")
    return parent if _CHECKPOINT.fullmatch(name) else folder


class TrainerStates:
    kind = "trainer_state"

    def __init__(self) -> None:
        self.paths: list[str] = []  # the run's files, oldest first
        self.problems: dict[str, None] = {}
        self._versions: dict[str, tuple[int, int]] = {}  # of the files that were parsed, and whether they were valid
        self._valid = ""  # the newest file that could be parsed
        self._returned = 0
        self._pending: list[Any] = []

    def read(self, *, final: bool) -> list[ReportedSample] | None:
        if not self._pending:
            self._pending = self._newest_history()[self._returned :]
            self._returned += len(self._pending)
        if not self._pending:
            if final and self._versions and not self._valid:
                self.problems[f"has a {FILE} that is not JSON with a log_history, so it was not read"] = None
            return None
        entries, self._pending, now = self._pending[:STEP_ENTRIES], self._pending[STEP_ENTRIES:], time.time()
        reports = (with_numbers(entry) for entry in entries if isinstance(entry, dict))
        return [ReportedSample(now, numbers_of(report, finite=False, most=None)) for report in reports]

    def _newest_history(self) -> list[Any]:
        """The history in the newest complete file, or nothing if that file has been read before."""
        self._versions = {path: self._versions[path] for path in self.paths if path in self._versions}
        for path in reversed(self.paths):
            history = self._history_if_changed(path)
            if history is not None:
                self._valid = path
            if path == self._valid:
                return history or []
        return []

    def _history_if_changed(self, path: str) -> list[Any] | None:
        with opened(path) as handle:
            if handle is None:
                return None
            status = os.fstat(handle)
            if self._versions.get(path) == (status.st_size, status.st_mtime_ns):
                return None
            if status.st_size > MOST_BYTES:
                raise UnreadableSource(f"has a {FILE} that is larger than {MOST_BYTES >> 20} MiB")
            self._versions[path] = (status.st_size, status.st_mtime_ns)
            data = read_fully(handle, status.st_size, 0)
        try:
            history = loads(data)["log_history"]
        except (ValueError, RecursionError, KeyError, TypeError):
            return None  # half-written
        return history if isinstance(history, list) else None
