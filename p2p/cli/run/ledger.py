"""Remembers which files of a project ``p2pctl run`` has brought back, and where its runs were started. Blocks."""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from p2p.cli import state_folder
from p2p.system.disk import write_atomically


class Brought(NamedTuple):
    """A file that a job created, with the size and modification time that it got here."""

    size: int
    mtime_ns: int
    job: str  # the number of the job that wrote it last
    command: str  # of the job that created it, in shell syntax
    folder: str  # the deepest folder above it that the job did not create
    is_apart: bool = False  # it is in a run's own folder, and not where the program wrote it


class Ledger:
    """`files` has paths relative to the project's `top`, with slashes."""

    def __init__(self, top: Path) -> None:
        self.top = top
        self._file = (
            state_folder.path() / "projects" / hashlib.sha256(os.fsencode(top)).hexdigest()[:32] / "brought.json"
        )
        self.files = self._read()

    def _read(self) -> dict[str, Brought]:
        with suppress(FileNotFoundError, ValueError):
            return {path: Brought(*row) for path, row in json.loads(self._file.read_bytes()).items()}
        return {}

    def is_unchanged(self, path: str) -> bool:
        """Whether a listed file is still as it was brought back."""
        with suppress(OSError):
            status = (self.top / path).lstat()
            return (status.st_size, status.st_mtime_ns) == self.files[path][:2]
        return False

    @contextmanager
    def updated(self) -> Iterator[None]:
        """Keeps other commands out, and saves the changes to `files`. Deleted files are forgotten."""
        with state_folder.exclusive(self._file.parent):
            self.files = {path: one for path, one in self._read().items() if os.path.lexists(self.top / path)}
            try:
                yield
            finally:
                write_atomically(self._file, json.dumps(self.files).encode())


def note_start(job: str, top: Path) -> None:
    """Lets ``--attach`` find the project from any folder."""
    _start_file(job).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    _start_file(job).write_bytes(os.fsencode(top))


def started_in(job: str) -> Path | None:
    with suppress(OSError):
        top = Path(os.fsdecode(_start_file(job).read_bytes()))
        return top if top.is_dir() else None
    return None


def forget_start(job: str) -> None:
    _start_file(job).unlink(missing_ok=True)


def _start_file(job: str) -> Path:
    return state_folder.path() / "started" / job
