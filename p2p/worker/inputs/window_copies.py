"""Private copies of windows, which pass from one job to the next. Blocks; may be called from any thread.

Successive jobs read nearly the same window. When an attempt is over, the next one takes each version that is unchanged
by renaming its folder. `tidy` *parks* a copy that no job has taken in ``jobs/.window-copies``, and deletes the versions
that have left the window. A version that the job has changed stays in the attempt's folder.

Folders are checked and moved with the rights of the job. The copies of a confined job pass only to jobs of its user,
because it may keep a file open. The records are in memory, so a node that restarts copies its next window again.
"""

from __future__ import annotations

import errno
import os
import secrets
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, NamedTuple

from p2p.job_folder import job_moves
from p2p.runner.confinement import behalf
from p2p.system import disk_space
from p2p.system.job_user import JobUser
from p2p.system.reach import Reach
from p2p.transfer.durable import delete
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.folders.job_folders import WINDOW_COPIES
from p2p.worker.inputs import copies

IDLE_SECONDS = 86_400.0  # how long an unused copy is kept


class InputWindow(NamedTuple):
    name: str
    choice: str  # such as "last2000"
    rows: Sequence[Sequence[Any]]  # of its versions, the oldest first


class WindowVersion(NamedTuple):
    """Two versions of a name have the same files if their rows are equal."""

    row: Sequence[Any]  # its number, its root and its times, and possibly more

    @property
    def number(self) -> int:
        return int(self.row[0])

    @property
    def root(self) -> str:
        return str(self.row[1])

    @property
    def times(self) -> str:
        """See `coordination.jobs.values.file_times`."""
        return str(self.row[2]) if len(self.row) > 2 else ""

    @property
    def folder(self) -> str:
        return version_folder(self.number)


def version_folder(number: int) -> str:
    return f"{number:08d}"


class PlacedVersion(NamedTuple):
    version: WindowVersion
    fingerprint: int  # of its folder, before any job could change it


class _Series(NamedTuple):
    """The jobs among which a copy passes."""

    name: str
    choice: str
    confined_user: str


@dataclass(frozen=True, eq=False)
class _Copy:
    series: _Series
    user: JobUser | None
    attempt: Key | None  # None once it is parked
    holder: Path  # the folder of that attempt, or its own
    folder: Path  # the real path of the window
    versions: Mapping[str, PlacedVersion]  # by folder
    is_reusable: bool
    parked_at: float = 0.0  # monotonic


class WindowCopies:
    """`is_stored` tells whether the node still has a tree."""

    def __init__(self, allocations: Allocations, is_stored: Callable[[str], bool]) -> None:
        self._allocations, self._is_stored = allocations, is_stored
        self._parked = allocations.folder / WINDOW_COPIES
        self._lock = threading.Lock()  # held while files move, so a job never misses a copy that is being parked
        self._copies: list[_Copy] = []  # the oldest first

    def record(
        self,
        job: LocalJob,
        window: InputWindow,
        folder: Path,
        versions: Mapping[str, PlacedVersion],
        *,
        is_reusable: bool,
    ) -> None:
        """Notes the copy that a job has at `folder`. It is deleted after the attempt, unless it `is_reusable`."""
        series = _Series(window.name, window.choice, job.confined_user)
        with self._lock:
            self._copies.append(_Copy(series, job.user, job.key, job.folder, folder, versions, is_reusable))

    def take_over(
        self, job: LocalJob, window: InputWindow, wanted: Iterable[WindowVersion], target: Path
    ) -> dict[str, PlacedVersion]:
        """Moves those of these versions that the newest idle copy has unchanged into `target`, and returns them."""
        series = _Series(window.name, window.choice, job.confined_user)
        with self._lock:
            copy = next((idle for idle in reversed(self._idle()) if idle.is_reusable and idle.series == series), None)
            if copy is None:
                return {}
            rest = dict(copy.versions)
            same = [
                rest.pop(version.folder)
                for version in wanted
                if version.folder in rest and rest[version.folder].version == version
            ]
            self._replace(copy, replace(copy, versions=rest, is_reusable=False))
            return _move(copy, same, job.folder, target)

    def _idle(self) -> list[_Copy]:
        """An attempt stays known until its outputs are stored and its result is reported."""
        return [copy for copy in self._copies if copy.attempt not in self._allocations.jobs]

    def _replace(self, old: _Copy, new: _Copy) -> None:
        self._copies[self._copies.index(old)] = new

    # -- deleting ----------------------------------------------------------------------------------------------------

    def tidy(self) -> None:
        """Parks the newest idle copy of each window, and deletes the others and those that are old or take scarce
        space. Raises OSError."""
        if self._copies:
            self.free(int(disk_space.usage(self._allocations.folder).total * copies.FREE_SHARE))
        with self._lock:
            idle = self._idle()
            newest = {copy.series: copy for copy in idle if copy.is_reusable}
            for copy in idle:
                is_old = copy.attempt is None and time.monotonic() - copy.parked_at >= IDLE_SECONDS
                if newest.get(copy.series) is copy and not is_old:
                    self._replace(copy, self._without_dropped(self._park(copy)))
                else:
                    self._discard(copy)
        self._delete_unrecorded()

    def free(self, free_bytes: int) -> None:
        """Deletes idle copies until this much of the disk is free. Those that no job can reuse go first."""
        while self._copies and disk_space.usage(self._allocations.folder).free < free_bytes:
            with self._lock:
                if (copy := min(self._idle(), key=lambda idle: idle.is_reusable, default=None)) is None:
                    return
                self._discard(copy)
            self._delete_unrecorded()

    def _park(self, copy: _Copy) -> _Copy:
        """In an attempt's folder, the copy would count against the retention of the other folders."""
        if copy.attempt is None:
            return copy
        self._parked.mkdir(exist_ok=True)
        self._parked.chmod(0o711)  # for the job user
        holder = self._parked.resolve() / secrets.token_hex(8)
        holder.mkdir(mode=0o700)
        if copy.user is not None:
            copy.user.make_folder(holder)
        moved = _move(copy, copy.versions.values(), holder, holder)
        return replace(copy, attempt=None, holder=holder, folder=holder, versions=moved, parked_at=time.monotonic())

    def _without_dropped(self, copy: _Copy) -> _Copy:
        """The files of a version that was deleted must not stay on the disk as a copy."""
        kept = {folder: placed for folder, placed in copy.versions.items() if self._is_stored(placed.version.root)}
        dropped = [copy.folder / folder for folder in copy.versions.keys() - kept.keys()]
        behalf.run(copy.user, _reach(copy), _delete_all, dropped)
        return replace(copy, versions=kept)

    def _discard(self, copy: _Copy) -> None:
        """A parked copy is deleted later, without the lock."""
        self._copies.remove(copy)
        if copy.attempt is not None:
            behalf.run(copy.user, _reach(copy), _delete_all, _unchanged_folders(copy))

    def _delete_unrecorded(self) -> None:
        """Also deletes the copies that were parked before a restart."""
        with self._lock:
            recorded = {copy.holder.name for copy in self._copies}
            found = [path for path in self._parked.glob("*") if path.name not in recorded]
        _delete_all(found)


def fingerprint(folder: str) -> int:
    """Changes with anything in the folder, but not when the folder is renamed. Raises OSError."""
    top = os.lstat(folder)
    found: list[tuple[object, ...]] = [(top.st_ino, top.st_mode, top.st_uid, top.st_gid, top.st_mtime_ns)]
    waiting = [folder]
    while waiting:
        with os.scandir(waiting.pop()) as entries:
            for entry in entries:
                status = entry.stat(follow_symlinks=False)
                stamp = status.st_ino, status.st_mode, status.st_nlink, status.st_size
                found.append((entry.name, *stamp, status.st_mtime_ns, status.st_ctime_ns))
                if entry.is_dir(follow_symlinks=False):
                    waiting.append(entry.path)
    return hash(frozenset(found))


def _move(copy: _Copy, versions: Iterable[PlacedVersion], holder: Path, target: Path) -> dict[str, PlacedVersion]:
    """Renames the unchanged ones of these versions into `target`, which is in `holder`. Returns them by folder."""

    def rename_all() -> dict[str, PlacedVersion]:
        moved = {}
        for source, placed in _unchanged(copy, versions):
            try:
                job_moves.rename(os.fsencode(source), os.fsencode(f"{target}/{placed.version.folder}"))
            except OSError as error:  # the attempt's folder is being deleted, or the job has made the window read-only
                if error.errno in (errno.ENOSPC, errno.EDQUOT):
                    raise
            else:
                moved[placed.version.folder] = placed
        return moved

    return behalf.run(copy.user, _reach(copy, holder), rename_all)


def _unchanged(copy: _Copy, versions: Iterable[PlacedVersion]) -> Iterable[tuple[str, PlacedVersion]]:
    """The versions that no job has changed, linked or moved, each with its path."""
    if os.path.realpath(copy.folder) != str(copy.folder):  # the job has moved the window, and left a link
        return
    for placed in versions:
        path = f"{copy.folder}/{placed.version.folder}"
        try:
            is_unchanged = fingerprint(path) == placed.fingerprint
        except OSError:
            continue
        if is_unchanged:
            yield path, placed


def _unchanged_folders(copy: _Copy) -> Iterable[Path]:
    for path, _ in _unchanged(copy, copy.versions.values()):
        yield Path(path)


def _delete_all(paths: Iterable[Path]) -> None:
    for path in paths:
        delete(path)


def _reach(copy: _Copy, *others: Path) -> Reach | None:
    """For the files of a confined job, which may have left a process that puts links on their way."""
    return Reach(write=tuple(map(os.path.realpath, (copy.holder, *others)))) if copy.series.confined_user else None
