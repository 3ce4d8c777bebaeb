"""Records the outcomes of finished attempts, measures their folders, and deletes those that
`coordination.space.node_plan` chooses. Blocks.

**A folder that has the only copy of a file is never disposable**, so a lack of space never deletes it ahead of its
retention. The node therefore records the opposite: that everything worth keeping in a folder is stored. A folder
without such a record counts as an only copy. Whatever loses a record, such as a full disk, a crash or a power cut, can
then only keep a folder for longer, and an ordinary attempt's record needs no flush. The records are beside the folders,
because a job can change everything in its own folder, including its mode.

A record is an empty file, ``jobs/.outcomes/JOB.ATTEMPT.OUTCOME``. Its name is all of it, so it cannot be half written,
one listing reads all records, and withdrawing one needs no free space. Records are hard links to one file, so making
one takes a single system call and no inode. A folder's mtime is the time at which its attempt finished.

`FolderOutcomes` writes and reads the records, and `JobFolders` deletes folders by them. `p2p.worker.lifecycle.results`
decides an attempt's outcome, and `p2p.worker.disk` decides when to delete.
"""

from __future__ import annotations

import os
import shutil
import stat
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from enum import StrEnum
from pathlib import Path
from typing import Annotated, NotRequired

from typing_extensions import TypedDict

from config.atomic_files import sync
from coordination.migrations import folder_outcomes
from coordination.responses import says
from coordination.space import node_plan
from coordination.space.amounts import Space
from coordination.space.node_plan import Folder
from p2p.filestore.storing.job_storage import OUTCOMES
from p2p.job_folder import folder_paths
from p2p.job_folder.folder_layout import WORK
from p2p.system import disk_space
from p2p.transfer.durable import delete

INPUT_COPIES = ".input-copies"  # not an attempt: see `p2p.worker.inputs.copies`
WINDOW_COPIES = ".window-copies"  # likewise: see `p2p.worker.inputs.window_copies`
_BLANK = "blank"  # in `OUTCOMES`: the file to which the records are hard links
_NO_ATTEMPTS = (INPUT_COPIES, WINDOW_COPIES, OUTCOMES, folder_paths.OF_CONFINED)
YOUNGEST_SECONDS = 60.0  # the job of a younger folder may be about to start
LARGE_BYTES = 1 << 20


class Cleaned(TypedDict):
    """The result of freeing disk space on a node."""

    node: str
    folders: Annotated[int, says("number of finished jobs' directories that were deleted")]
    cache_freed_bytes: NotRequired[Annotated[int, says("size of the caches that were deleted")]]
    cache_bytes: NotRequired[Annotated[int, says("size of the caches afterwards")]]
    free_mb: Annotated[int, says("free disk space afterwards")]


# -- the records of outcomes -------------------------------------------------------------------------------------------


class _Outcome(StrEnum):
    """The last part of a record's name. A folder may have several records."""

    STORED = "stored"  # it has no only copy, and its attempt has succeeded or was stopped on request
    FAILED = "failed"  # it has no only copy, and its attempt has failed
    UNVERIFIED = "unverified"  # an earlier release has left it; either of the above overrides this
    LARGE_RESULTS = "large-results"  # it has results that were too large to store; this overrides all others


class FolderOutcomes:
    """The outcomes of the attempts under `root`. Thread-safe.

    An outcome that cannot be written stays in memory, and is tried again at each reading. Otherwise a full disk could
    not be freed of the very folder that has filled it.
    """

    def __init__(self, root: Path) -> None:
        self._records = f"{root}/{OUTCOMES}"
        self._lock = threading.Lock()
        self._unwritten: dict[str, _Outcome | None] = {}  # by folder; None stands for an only copy

    def note_end(self, folder: str | Path, *, failed: bool, has_only_copy: bool = False) -> None:
        """Records an attempt's finish time and outcome. The times of its files may be days older."""
        with suppress(OSError):  # there is no folder, or its disk is full
            os.utime(folder)
        outcome = _Outcome.FAILED if failed else _Outcome.STORED
        with self._lock:
            self._write(str(folder).rpartition("/")[2], None if has_only_copy else outcome)

    def release(self, folder: Path, *, with_only_copy: bool) -> None:
        """Makes the folder of a failed attempt `disposable` without the usual delay."""
        if with_only_copy:
            with self._lock:
                self._write(folder.name, _Outcome.FAILED)
        with suppress(OSError):
            status = folder.stat()
            os.utime(folder, (status.st_atime, status.st_mtime - YOUNGEST_SECONDS))

    def read(self) -> dict[str, set[str]]:
        """The outcomes of each folder that has any."""
        found: dict[str, set[str]] = {}
        with self._lock:
            for name, outcome in list(self._unwritten.items()):
                self._write(name, outcome)
            unwritten = dict(self._unwritten)
        with suppress(FileNotFoundError):
            for record in os.listdir(self._records):  # noqa: PTH208 - there are thousands, and a Path costs more
                if record != _BLANK:
                    name, _, suffix = record.rpartition(".")
                    found.setdefault(name, set()).add(suffix)
        for name, outcome in unwritten.items():
            found[name] = found.get(name, set()) & {_Outcome.LARGE_RESULTS}
            if outcome is not None:
                found[name].add(outcome)
        return found

    def forget(self, name: str, outcomes: Collection[str]) -> None:
        """Deletes the records of a folder that is gone."""
        with self._lock:
            self._unwritten.pop(name, None)
        for outcome in outcomes:
            with suppress(OSError):
                os.unlink(f"{self._records}/{name}.{outcome}")  # noqa: PTH108 - once per job: a Path costs more

    def _write(self, name: str, outcome: _Outcome | None) -> None:
        try:
            if outcome is None:
                self._withdraw(name)
            else:
                _add_record(self._records, name, outcome)
        except OSError:
            self._unwritten[name] = outcome
        else:
            self._unwritten.pop(name, None)

    def _withdraw(self, name: str) -> None:
        """A result is built again until a leader accepts it, and only the later one may have an only copy. The earlier
        record must not return after a power cut."""
        Path(self._records).mkdir(mode=0o700, exist_ok=True)  # or `create_records` would migrate this folder
        for outcome in (_Outcome.STORED, _Outcome.FAILED, _Outcome.UNVERIFIED):
            Path(self._records, f"{name}.{outcome}").unlink(missing_ok=True)
        sync(Path(self._records))


def protect(folder: Path) -> None:
    """Records that the folder holds results that were too large to store, so that it is deleted after all others.
    Raises OSError. The attempt's files then count as not stored, which also keeps its folder."""
    records = f"{folder.parent}/{OUTCOMES}"
    _add_record(records, folder.name, _Outcome.LARGE_RESULTS)
    sync(Path(records))


def create_records(root: Path) -> None:
    """Creates the directory of the records, unless it exists, and migrates the folders that an earlier release has
    left. Call it before any attempt finishes. If it is interrupted, the remaining folders count as only copies."""
    records = root / OUTCOMES
    with suppress(OSError):  # the directory exists, or the disk is full
        root.mkdir(mode=0o700, exist_ok=True)
        records.mkdir(mode=0o700)
        (records / _BLANK).touch(0o600)
        for folder in list(root.iterdir()):
            if folder.name not in _NO_ATTEMPTS and folder.is_dir():
                for outcome in folder_outcomes.upgraded(folder.stat().st_mode):
                    _add_record(str(records), folder.name, _Outcome(outcome))


def _add_record(records: str, name: str, outcome: _Outcome) -> None:
    """Raises OSError."""
    record = f"{records}/{name}.{outcome}"
    try:
        os.link(f"{records}/{_BLANK}", record)
    except FileExistsError:
        pass
    except OSError:  # the directory is missing, or the file system allows no further hard link
        Path(records).mkdir(mode=0o700, exist_ok=True)
        Path(record).touch(0o600)
        with suppress(OSError):
            Path(records, _BLANK).touch(0o600)


def _described(name: str, finished_at: float, outcomes: Collection[str]) -> Folder:
    is_stored = _Outcome.STORED in outcomes or _Outcome.FAILED in outcomes
    is_unverified = not is_stored and _Outcome.UNVERIFIED in outcomes
    return Folder(
        finished_at,
        name,
        failed=_Outcome.FAILED in outcomes,
        has_results=_Outcome.LARGE_RESULTS in outcomes,
        has_only_copy=not is_stored and not is_unverified,
        is_unverified=is_unverified,
    )


# -- measuring and deleting folders ------------------------------------------------------------------------------------


class FolderSizes:
    """Measures each finished folder once, since it no longer grows. Thread-safe."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._lock = threading.Lock()
        self._known: dict[Folder, Space] = {}

    def of(self, folder: Folder) -> Space:
        with self._lock:
            if folder not in self._known:
                self._known[folder] = _space_of(f"{self._root}/{folder.name}")
            return self._known[folder]

    def forget_all_but(self, folders: Collection[Folder]) -> None:
        with self._lock:
            self._known = {folder: self._known[folder] for folder in folders if folder in self._known}


class JobFolders:
    """The job folders under `root`. Not thread-safe."""

    def __init__(self, root: Path, sizes: FolderSizes | None = None, outcomes: FolderOutcomes | None = None) -> None:
        self._root = root
        self._outcomes = outcomes or FolderOutcomes(root)
        self._sizes = sizes or FolderSizes(root)

    def prune(self, busy: Collection[str], *, keep: int, hours: float, disk_share: float) -> int:
        """Deletes folders that are too old, too many or too large, and returns how many. Folders not named in `busy`
        may use `disk_share` of the disk. Reads every folder, which is slow."""
        found = self._ended(busy)
        recent = node_plan.recent_folders(found, time.time(), keep=keep, hours=hours)
        doomed = set(found).difference(recent)
        if recent:
            disk = disk_space.measure(self._root, learned=False)
            doomed.update(node_plan.folders_over_share(self._measure(recent), disk, disk_share))
        return self._delete_all(doomed)

    def make_room(self, busy: Collection[str], free_bytes: int, unstored_logs: Collection[str] = ()) -> int:
        """Deletes folders not named in `busy` until `free_bytes` and the reserve of inodes are free, and returns how
        many. Even the newest are deleted, because they may be what fills the disk. Those named in
        `unstored_logs` have the only copy of a log."""
        disk = disk_space.measure(self._root)
        sizes = {
            folder._replace(has_only_copy=folder.has_only_copy or folder.name in unstored_logs): size
            for folder, size in self._measure(self._ended(busy, youngest_seconds=0.0)).items()
        }
        return self._delete_all(node_plan.folders_to_free(sizes, disk.reserve(free_bytes) - disk.free))

    def disposable(self, busy: Collection[str]) -> dict[Folder, Space]:
        """The folders without an only copy, newest first, and what deleting each would free. A folder of the last
        second may be that of a job which was claimed after `busy` was read."""
        sizes = self._measure([folder for folder in self._ended(busy, youngest_seconds=1.0) if folder.is_disposable])
        large = {folder: size for folder, size in sizes.items() if size.bytes >= LARGE_BYTES}
        return sizes | {
            folder: Space(_own_bytes(self._root / folder.name), size.inodes) for folder, size in large.items()
        }

    def dispose(self, sizes: dict[Folder, Space], lacking: Space, spared: Mapping[str, tuple[str, ...]]) -> int:
        """Frees what is `lacking` from these `disposable` folders, and returns how many that took. A folder that is
        named in `spared` keeps the files whose names have one of those prefixes."""
        freed = set()
        for name in (folder.name for folder in node_plan.folders_to_free(sizes, lacking)):
            if not spared.get(name):
                _delete(self._root / name)
                freed.add(name)
                continue
            _withdraw_work(self._root / name)
            for path in list((self._root / name).iterdir()):
                if not path.name.startswith(spared[name]):
                    delete(path)
                    freed.add(name)
        return len(freed)

    def _delete_all(self, folders: Collection[Folder]) -> int:
        for folder in folders:
            _delete(self._root / folder.name)
        return len(folders)

    def _ended(self, busy: Collection[str], *, youngest_seconds: float = YOUNGEST_SECONDS) -> list[Folder]:
        """The folders that are not in use, newest first. Also deletes the records of folders that are gone."""
        found: list[Folder] = []
        youngest = time.time() - youngest_seconds
        unmatched = self._outcomes.read()  # before the folders, so that a new folder's record is not taken for a stray
        with suppress(FileNotFoundError), os.scandir(self._root) as entries:
            for entry in entries:
                outcomes = unmatched.pop(entry.name, ())
                with suppress(FileNotFoundError):  # it was deleted concurrently
                    finished_at = entry.stat().st_mtime
                    if entry.name not in busy and entry.name not in _NO_ATTEMPTS and finished_at <= youngest:
                        found.append(_described(entry.name, finished_at, outcomes))
        for name, outcomes in unmatched.items():
            self._outcomes.forget(name, outcomes)
        self._sizes.forget_all_but(found)
        return sorted(found, reverse=True)

    def _measure(self, ended: list[Folder]) -> dict[Folder, Space]:
        return {folder: self._sizes.of(folder) for folder in ended}


def delete_attempts(root: Path, may_go: Callable[[str, int], bool]) -> int:
    """Deletes the folders for which `may_go(job, attempt)` is true. Returns the bytes of files without other links."""
    freed = 0
    for folder in list(root.iterdir()) if root.is_dir() else ():
        job, _, attempt = folder.name.rpartition(".")
        if attempt.isdecimal() and may_go(job, int(attempt)):
            freed += _own_bytes(folder)
            _delete(folder)
    return freed


def _own_bytes(folder: Path) -> int:
    return sum(min(status.st_size, status.st_blocks * 512) for status in _statuses(folder) if status.st_nlink == 1)


def _delete(folder: Path) -> None:
    """An attempt that `p2p.filestore.storing.job_storage` could not move is a link to a folder of the same name."""
    with suppress(OSError):
        folder_paths.file_of(folder, is_confined=True).unlink()
    with suppress(OSError):
        if folder.is_symlink():
            link, folder = folder, folder.readlink()
            link.unlink()
            if folder.name != link.name:
                return
        _withdraw_work(folder)
        with suppress(RecursionError):
            shutil.rmtree(folder, ignore_errors=True)
        if folder.is_dir():  # overlayfs, and some jobs, make directories without permissions
            delete(folder)


def _withdraw_work(folder: Path) -> None:
    """Another job may take over directories of an input by their paths. It must not get one that is being emptied."""
    with suppress(OSError):
        (folder / WORK).rename(folder / ".deleted")


def _space_of(folder: str) -> Space:
    """The disk space that a folder takes. A log with a hole at its beginning takes less than its size. A file with
    another hard link, such as a stored output, keeps its inode when the folder is deleted."""
    size, inodes = 0, 1
    for status in _statuses(folder):
        size += status.st_blocks * 512
        inodes += status.st_nlink == 1 or stat.S_ISDIR(status.st_mode)
    return Space(size, inodes)


def _statuses(folder: Path | str) -> Iterator[os.stat_result]:
    waiting = [folder]
    while waiting:
        with suppress(OSError), os.scandir(waiting.pop()) as entries:  # a job may have locked it, or be deleting it
            for entry in entries:
                with suppress(OSError):
                    yield entry.stat(follow_symlinks=False)
                    if entry.is_dir(follow_symlinks=False):
                        waiting.append(entry.path)
