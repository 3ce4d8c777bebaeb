"""Remembers which files of a project ``p2pctl run`` has brought back, and where its runs were started. Blocks."""

from __future__ import annotations

import hashlib
import json
import os
import stat
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple

from config.atomic_files import write_atomically
from p2p.system import state_folder
from p2p.transfer.content import hash_file
from p2p.transfer.tree import Entry

MOST_RESULTS, MOST_FORMER = 1_000, 10_000
FOLDER = -1  # as the size of a folder, which counts only while it is empty
_AFRESH, _CONTINUES = "-afresh", "-continues"  # a start has an empty file with one of these suffixes beside it


class Brought(NamedTuple):
    """A file, link or folder that a job created, with the size and modification time that it got here."""

    size: int
    mtime_ns: int
    job: str  # the number of the job that wrote it last
    command: str  # of the job that created it, in shell syntax
    folder: str  # the deepest folder above it that the job did not create
    is_apart: bool = False  # it is in a run's own folder, and not where the program wrote it


class _Content(NamedTuple):
    """The digest of a file as it was brought back, and the result of the last comparison with it."""

    size: int  # with the time, it names the `Brought` that this belongs to, because the two are stored separately
    mtime_ns: int
    digest: str
    ctime_ns: int
    is_equal: bool = True


class ProjectLedger:
    """Paths are relative to the project's `top`, with slashes. `files` are those that jobs have created, and `changed`
    the user's own files that they have changed. `moved` are the versions that later runs have displaced, by their
    paths in the folder `earlier`.
    `former` are `files` that a merge has removed. They count again if they return, as after an undo.
    `results` are the latest attempts whose deletions were applied.
    `attempt_folders` has, by job, the paths at which it saw its folder on the node.
    `with_components` has the ids of the jobs that have components, by number, in the order of their return.

    `files` are stored in one file, and the rest in a second one, which may be missing. A file without a stored digest,
    such as one that 0.6.0 has brought back, is judged by its size and time alone."""

    def __init__(self, top: Path) -> None:
        self.top = top
        self._file, self._second_file = memory_of(top) / "brought.json", memory_of(top) / "merges.json"
        self._read()

    @cached_property
    def earlier(self) -> Path:
        """Outside the project if a rename can reach that place. The home directory may be too small for a copy."""
        memory = self._file.parent
        existing = next(folder for folder in (memory, *memory.parents) if folder.exists())
        return memory / "runs" if existing.stat().st_dev == self.top.stat().st_dev else self.top / "p2p-runs/earlier"

    def _read(self) -> None:
        rest = _load(self._second_file)
        self.files = {path: Brought(*row) for path, row in _load(self._file).items()}
        self.former = {path: Brought(*row) for path, row in rest.get("former", {}).items()}
        for path in [path for path in self.former if os.path.lexists(f"{self.top}/{path}")]:
            self.files.setdefault(path, self.former.pop(path))
        self.changed = {path: Brought(*row) for path, row in rest.get("changed", {}).items() if path not in self.files}
        self.moved = {place: Brought(*row) for place, row in rest.get("earlier", {}).items()}
        self.results: list[str] = rest.get("results", [])
        self.attempt_folders: dict[str, list[str]] = rest.get("attempt_folders", {})
        self.with_components: dict[str, str] = rest.get("with_components", {})
        self._contents = {path: _Content(*row) for path, row in rest.get("contents", {}).items()}

    def is_unchanged(self, path: str) -> bool:
        """Whether a listed file is still as it was brought back."""
        brought = self.files.get(path) or self.changed[path]
        with suppress(OSError):
            status = (self.top / path).lstat()
            if stat.S_ISDIR(status.st_mode):
                return brought.size == FOLDER and not any((self.top / path).iterdir())
            return (status.st_size, status.st_mtime_ns) == brought[:2] and self._has_its_content(path, status)
        return False

    def _has_its_content(self, path: str, status: os.stat_result) -> bool:
        """An edit may keep the size and the time, but it changes the ctime, except on Windows. Raises OSError."""
        known = self._contents.get(path)
        if known is None or known[:2] != (status.st_size, status.st_mtime_ns) or not stat.S_ISREG(status.st_mode):
            return True
        if known.ctime_ns != status.st_ctime_ns:
            with (self.top / path).open("rb") as file:
                is_equal = _digest(hash_file(file.fileno())[1]) == known.digest
            self._contents[path] = known._replace(ctime_ns=status.st_ctime_ns, is_equal=is_equal)
        return self._contents[path].is_equal

    def owner(self, path: str) -> Brought | None:
        """The run whose version is at this path. None if it is the user's."""
        brought = self.files.get(path) or self.changed.get(path)
        return brought if brought is not None and self.is_unchanged(path) else None

    def created_folders(self, paths: Iterable[str]) -> set[str]:
        """The folders above these `files` that their jobs have created."""
        found = set()
        for path in paths:
            above = path
            while len(above := above.rpartition("/")[0]) > len(self.files[path].folder):
                found.add(above)
        return found

    def note(self, path: str, brought: Brought, written: Entry | None = None) -> None:
        """Lists a path as it is now, with the content that was `written`, or else the one before. Raises OSError."""
        status = os.lstat(f"{self.top}/{path}")
        size = FOLDER if stat.S_ISDIR(status.st_mode) else status.st_size
        listed = self.changed if path in self.changed else self.files
        self.former.pop(path, None)
        listed[path] = brought._replace(size=size, mtime_ns=status.st_mtime_ns)
        if written is not None and written.is_file:
            self._contents[path] = _Content(size, status.st_mtime_ns, _digest(written.content), status.st_ctime_ns)
        elif path in self._contents and self._contents[path][:2] == brought[:2]:
            self._contents[path] = self._contents[path]._replace(mtime_ns=status.st_mtime_ns)

    def note_removal(self, path: str) -> None:
        if path in self.files and not self.files[path].is_apart:
            self.former[path] = self.files[path]
        self.forget(path)

    def forget(self, path: str) -> None:
        self.files.pop(path, None)
        self.changed.pop(path, None)

    @contextmanager
    def updated(self) -> Iterator[None]:
        """Keeps other commands out, and saves the changes. Deleted files are forgotten."""
        with state_folder.exclusive(self._file.parent):
            self._read()
            for path in [*self.files, *self.changed]:
                if not os.path.lexists(f"{self.top}/{path}"):
                    self.forget(path)
                elif path in self._contents:
                    self.is_unchanged(path)  # saves the comparison, so that later commands need not read the file
            try:
                yield
            finally:
                self._write()

    def _write(self) -> None:
        jobs = {brought.job for brought in (*self.files.values(), *self.changed.values())}
        folders = {job: paths for job, paths in self.attempt_folders.items() if job in jobs}
        rest: dict[str, Any] = {"changed": self.changed, "earlier": self.moved}
        rest["former"] = dict(list(self.former.items())[-MOST_FORMER:])
        rest |= {"results": self.results[-MOST_RESULTS:], "attempt_folders": folders}
        rest["with_components"] = {job: id for job, id in self.with_components.items() if job in jobs}
        listed = {*self.files, *self.changed, *rest["former"]}
        rest["contents"] = {path: content for path, content in self._contents.items() if path in listed}
        for file, content in ((self._file, self.files), (self._second_file, rest)):
            write_atomically(file, json.dumps(content).encode())


def memory_of(top: Path) -> Path:
    """The folder for what ``run`` remembers about a project."""
    return state_folder.path() / "projects" / hashlib.sha256(os.fsencode(top)).hexdigest()[:32]


def _digest(content: bytes) -> str:
    """Shortens the content of an `Entry`, which has a digest for each chunk."""
    return hashlib.sha256(content).hexdigest()[:32]


def _load(file: Path) -> dict[str, Any]:
    with suppress(FileNotFoundError, ValueError):
        return dict(json.loads(file.read_bytes()))
    return {}


def note_start(job: str, top: Path, time_ns: int | None = None, *, is_afresh: bool = False) -> None:
    """Lets ``--attach`` find the project from any folder. The time of the file records when the upload began."""
    _start_file(job).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    _start_file(job + (_AFRESH if is_afresh else _CONTINUES)).touch()
    _start_file(job).write_bytes(os.fsencode(top))
    if time_ns is not None:
        os.utime(_start_file(job), ns=(time_ns, time_ns))


def started_afresh(job: str, top: Path) -> bool:
    """Whether the job was submitted in this project with ``--no-continue``."""
    return _start_file(job + _AFRESH).exists() and started_in(job) == top


def started_unasked(job: str) -> bool:
    """Whether the start was recorded by a client up to 0.6.0, which asked nothing about ignored files."""
    marks = (_start_file(job + suffix) for suffix in (_AFRESH, _CONTINUES))
    return _start_file(job).exists() and not any(map(Path.exists, marks))


def started_in(job: str) -> Path | None:
    with suppress(OSError):
        top = Path(os.fsdecode(_start_file(job).read_bytes()))
        return top if top.is_dir() else None
    return None


def started_ns(job: str, top: Path) -> int | None:
    """When the job was submitted, by this machine's clock. None unless that was in this project."""
    with suppress(OSError):
        if started_in(job) == top:
            return _start_file(job).stat().st_mtime_ns
    return None


def forget_start(job: str) -> None:
    for suffix in ("", _AFRESH, _CONTINUES):
        _start_file(job + suffix).unlink(missing_ok=True)


def _start_file(job: str) -> Path:
    return state_folder.path() / "started" / job
