"""Measures the folders of finished attempts, and deletes those that `coordination.space.node_plan` chooses. Blocks.

The folder's own metadata records the outcome, which survives restarts and costs no inode. Its mtime is the finish time,
the sticky bit means that the attempt failed, and the set-user-ID bit that it holds results that were too large to keep.
The set-group-ID bit means that a warning or an error refers to files that are only there.
"""

from __future__ import annotations

import os
import shutil
import stat
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Annotated, NotRequired

from typing_extensions import TypedDict

from coordination.responses import says
from coordination.space import node_plan
from coordination.space.amounts import Space
from coordination.space.node_plan import Folder
from p2p.job_folder import folder_paths
from p2p.job_folder.folder_layout import WORK
from p2p.system import disk_space
from p2p.transfer.durable import delete

INPUT_COPIES = ".input-copies"  # not an attempt: see `p2p.worker.inputs.copies`
WINDOW_COPIES = ".window-copies"  # likewise: see `p2p.worker.inputs.window_copies`
_NO_ATTEMPTS = (INPUT_COPIES, WINDOW_COPIES, folder_paths.OF_CONFINED)
YOUNGEST_SECONDS = 60.0  # the job of a younger folder may be about to start
LARGE_BYTES = 1 << 20


class Cleaned(TypedDict):
    """The result of freeing disk space on a node."""

    node: str
    folders: Annotated[int, says("number of finished jobs' directories that were deleted")]
    cache_freed_bytes: NotRequired[Annotated[int, says("size of the caches that were deleted")]]
    cache_bytes: NotRequired[Annotated[int, says("size of the caches afterwards")]]
    free_mb: Annotated[int, says("free disk space afterwards")]


def note_end(folder: str | Path, *, failed: bool, has_only_copy: bool = False) -> None:
    """Records the finish time and outcome on the folder. The times of its files may be days older."""
    with suppress(OSError):  # there is no folder, or its disk is full
        os.utime(folder)
        mode = stat.S_IMODE(os.stat(folder).st_mode)  # noqa: PTH116 - once per job: a Path costs more
        marks = (stat.S_ISVTX if failed else 0) | (stat.S_ISGID if has_only_copy else 0)
        if (marked := mode & ~stat.S_ISGID | marks) != mode:  # a folder may inherit that bit
            Path(folder).chmod(marked)


def protect(folder: Path) -> None:
    """Records that the folder holds results that were too large to keep, so that it is deleted after all others."""
    with suppress(OSError):
        folder.chmod(stat.S_IMODE(folder.stat().st_mode) | stat.S_ISUID)


def release(folder: Path, *, with_only_copy: bool) -> None:
    """Makes a folder `disposable` without the usual delay."""
    with suppress(OSError):
        status = folder.stat()
        if with_only_copy:
            folder.chmod(stat.S_IMODE(status.st_mode) & ~stat.S_ISGID)
        os.utime(folder, (status.st_atime, status.st_mtime - YOUNGEST_SECONDS))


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

    def __init__(self, root: Path, sizes: FolderSizes | None = None) -> None:
        self._root = root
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
        """The folders that are not in use, newest first."""
        found: list[Folder] = []
        youngest = time.time() - youngest_seconds
        with suppress(FileNotFoundError), os.scandir(self._root) as entries:
            for entry in entries:
                with suppress(FileNotFoundError):  # it was deleted concurrently
                    status = entry.stat()
                    if entry.name not in busy and entry.name not in _NO_ATTEMPTS and status.st_mtime <= youngest:
                        marks = (bool(status.st_mode & bit) for bit in (stat.S_ISVTX, stat.S_ISUID, stat.S_ISGID))
                        found.append(Folder(status.st_mtime, entry.name, *marks))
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
