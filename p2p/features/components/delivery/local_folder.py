"""The paths and the files of a followed folder at its follower. Blocks. Call it on the job's behalf."""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from p2p.features.components.delivery.cutting import is_in_file
from p2p.features.components.delivery.editions import EditionFile
from p2p.features.components.delivery.ledger import DeliveredFile
from p2p.job_folder import job_moves
from p2p.job_folder.folder_layout import FOLLOW
from p2p.job_folder.folder_scan import Stamp, open_quietly, walk
from p2p.runner.confinement.behalf import by_node
from p2p.transfer.tree import shown
from p2p.worker.attempt.local_job import LocalJob


class LocalFolder:
    """A followed folder on the follower's disk.

    `is_open` says whether the job has a file open. `state` is the directory in which the node keeps its own files for
    this folder, such as the ledger.
    """

    def __init__(self, job: LocalJob, path: str, is_open: Callable[[os.stat_result], bool]) -> None:
        assert job.spec.component is not None
        self._job = job
        self._is_open = is_open
        self.name = path
        self.top = job.cwd / path
        self.is_private = job.cwd.is_relative_to(job.folder)
        beside = job.folder / FOLLOW / path if self.is_private else self.top.parent / FOLLOW / self.top.name
        self.state = beside / job.spec.component["job"]
        self.staged = self.state / "staged"
        self.permissions = 0o644 if job.spec.image else 0o600  # the program of an image may change to another user
        self.originals_folder = job.folder / FOLLOW / ".originals"
        self.originals: dict[bytes, EditionFile] = {}  # in that folder: copies of the databases that the job writes to
        self.unprotected: set[str] = set()  # the job's own files that its last snapshot lacks
        self.displaced: set[str] = set()  # where the job's own files were moved
        self.replaced_open: set[str] = set()

    def make(self) -> None:
        if not self.is_direct(self.top):
            raise NotADirectoryError(f"the followed folder {self.name!r} is reached through a link")
        for folder in (self.top, self.state):
            folder.mkdir(parents=True, exist_ok=True)

    def path(self, name: bytes) -> Path:
        return self.top / os.fsdecode(name)

    def is_direct(self, path: Path) -> bool:
        return path.resolve() == self._job.cwd.resolve() / path.relative_to(self._job.cwd)

    def files(self) -> dict[bytes, Stamp]:
        """The files and links, without the indexes and empty logs that reading a database leaves."""
        found = walk(self.top, skips=lambda path, name: False, is_foreign=lambda path, names: False)
        files = {name: stamp for name, stamp, _ in found if stamp.is_file or stamp.is_link}
        for name, stamp in list(files.items()):
            is_spare = name.endswith(b"-shm") or (name.endswith(b"-wal") and not stamp.size)
            if is_spare and name.rpartition(b"-")[0] in files:
                del files[name]
        return files

    def is_unchanged(self, name: bytes, row: DeliveredFile) -> bool:
        """Whether the file is there as it was delivered."""
        return row.mtime_ns != 0 and mtime_of(self.path(name)) == row.mtime_ns

    def remove(self, name: bytes) -> None:
        """Also removes the directories that this leaves empty."""
        path = self.path(name)
        if self.is_direct(path.parent):
            with suppress(OSError):
                path.unlink()
                for folder in path.parents[: name.count(b"/")]:
                    folder.rmdir()

    def move_aside(self, path: Path) -> None:
        aside = self.state / f"displaced-{time.time_ns()}" / path.relative_to(self.top)
        aside.parent.mkdir(parents=True, exist_ok=True)
        job_moves.rename(path, aside)
        self.displaced.add(shown(bytes(aside)))

    def note_replacing(self, path: Path) -> None:
        """Notes a growing file or a database that is about to be replaced while the job has it open."""
        name = bytes(path.relative_to(self.top))
        if self.is_open(name):
            self.replaced_open.add(shown(name))

    def is_open(self, name: bytes) -> bool:
        with suppress(FileNotFoundError, NotADirectoryError):
            return by_node(self._is_open, self.path(name).lstat())
        return False


def mtime_of(path: Path) -> int:
    """0 if there is no such file."""
    with suppress(FileNotFoundError, NotADirectoryError):
        return path.lstat().st_mtime_ns or 1
    return 0


@contextmanager
def opened(path: Path | bytes) -> Iterator[int | None]:
    """A descriptor that leaves the access time to the follower. None unless it is a regular file that can be read."""
    with ExitStack() as stack:
        try:
            handle = stack.enter_context(open_quietly(bytes(path)))
        except OSError:
            yield None
        else:
            yield handle if stat.S_ISREG(os.fstat(handle).st_mode) else None


def start_of(path: Path | bytes, length: int) -> bytes:
    """Empty if the file cannot be read."""
    with opened(path) as handle:
        return b"" if handle is None else os.pread(handle, length, 0)


def has_content(path: Path, version: EditionFile, start: int = 0) -> bool:
    """Whether a file equals a version, apart from the pieces that end before `start`."""
    with opened(path) as handle:
        if handle is None or version.is_link or os.fstat(handle).st_size != version.size:
            return False
        pieces = version.by_offset().items()
        return all(offset + piece.size <= start or is_in_file(piece, offset, handle) for offset, piece in pieces)
