"""Scans a job's directories, for its snapshots, its undeclared outputs and its files with metrics. Blocks."""

from __future__ import annotations

import io
import os
import stat
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Set
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import msgpack

from p2p.job_folder.small_files import opened
from p2p.system.disk import open_unnoticed
from p2p.transfer.content import read_fully
from p2p.transfer.durable import NFS_PLACEHOLDER
from p2p.transfer.sending.choose import MARKS, OF_A_NODE

MOST_MANIFEST_BYTES = 64 << 20
TICK_SECONDS, MAX_TICK_WAITS = 0.001, 20  # the kernel's clock for file times advances at least every 10 ms
ENVIRONMENT_MARKS = frozenset(map(os.fsencode, MARKS))  # any of them shows an environment or a tagged cache
NODE_MARKS = frozenset(map(os.fsencode, OF_A_NODE))  # all of them show a node's data folder
_LIST = os.O_RDONLY | os.O_DIRECTORY
_ENCODING = sys.getfilesystemencoding()
_GONE = (FileNotFoundError, NotADirectoryError)


class Stamp(NamedTuple):
    """Identifies one version of a file, link or directory. Manifests store `last_change` or `last_write`."""

    mode: int
    size: int
    mtime_ns: int
    ctime_ns: int
    inode: int

    @classmethod
    def of(cls, status: os.stat_result) -> Stamp:
        return cls(status.st_mode, status.st_size, status.st_mtime_ns, status.st_ctime_ns, status.st_ino)

    @property
    def is_file(self) -> bool:
        return stat.S_ISREG(self.mode)

    @property
    def is_link(self) -> bool:
        return stat.S_ISLNK(self.mode)

    @property
    def is_directory(self) -> bool:
        return stat.S_ISDIR(self.mode)

    @property
    def last_change(self) -> tuple[int, int]:
        """Differs after anything was done to the file, because a program cannot set a ctime."""
        return self.size, self.ctime_ns

    @property
    def last_write(self) -> tuple[int, int]:
        """Stays the same if the file is only linked or gets other permissions. Sorts by age."""
        return self.mtime_ns, self.size


UNKNOWN = Stamp(stat.S_IFREG, 0, 0, 0, 0)  # of an entry whose directory cannot be searched


class ScannedPath(NamedTuple):
    path: bytes  # relative to the top
    stamp: Stamp
    is_unreadable: bool = False  # a directory that cannot be listed


def walk(
    top: Path,
    *,
    skips: Callable[[bytes, bytes], bool],
    is_foreign: Callable[[bytes, Set[bytes]], bool],
    atimes: dict[bytes, int] | None = None,
    wants: Callable[[bytes], bool] | None = None,
) -> Iterator[ScannedPath]:
    """Everything below `top`, with directories before their contents. No link below it is followed. An entry is left
    out if it `skips` its path and name, and a directory also if it `is_foreign` by its path and the names in it.
    Adds the access times to `atimes`, because a read makes no new `Stamp`. With `wants`, only the files whose names it
    accepts are examined."""
    waiting = [(b"", UNKNOWN, os.fsencode(top))]
    while waiting:
        folder, folder_stamp, location = waiting.pop()
        try:
            listing = QuietListing(location)
        except OSError as error:
            if folder:
                yield ScannedPath(folder, folder_stamp, is_unreadable=not isinstance(error, _GONE))
            continue
        with listing as entries:
            if folder:
                if is_foreign(folder, entries.keys()):
                    continue
                yield ScannedPath(folder, folder_stamp)
            for name, entry in entries.items():
                if skips(path := folder + b"/" + name if folder else name, name):
                    continue
                try:
                    if wants is not None and not (wants(name) or entry.is_dir(follow_symlinks=False)):
                        continue
                    stamp = Stamp.of(status := entry.stat(follow_symlinks=False))
                    if atimes is not None:
                        atimes[path] = status.st_atime_ns
                except _GONE:
                    continue
                except OSError:
                    stamp = UNKNOWN
                if stamp.is_directory:
                    waiting.append((path, stamp, location + b"/" + name))
                else:
                    yield ScannedPath(path, stamp)


class QuietListing:
    """The entries of a directory by name, which leaves its access time to the job's own reads. Raises OSError.
    Use it as a context manager, because the entries need the directory's descriptor."""

    __slots__ = ("_entries", "_handle")

    def __init__(self, location: bytes) -> None:
        try:
            self._handle = os.open(location, _LIST | os.O_NOATIME)
        except PermissionError:  # only the directory's owner may use the flag
            self._handle = os.open(location, _LIST)
        try:
            with os.scandir(self._handle) as listed:
                named = ((entry.name.encode(_ENCODING, "surrogateescape"), entry) for entry in listed)
                self._entries = {name: entry for name, entry in named if not NFS_PLACEHOLDER.match(name)}
        except BaseException:
            os.close(self._handle)
            raise

    def __enter__(self) -> dict[bytes, os.DirEntry[str]]:
        return self._entries

    def __exit__(self, *_: object) -> None:
        os.close(self._handle)


def write_stamps(path: str, changes: Mapping[bytes, tuple[int, ...]], *, has_others: bool = False) -> None:
    """Notes a row for each file, which starts with its `Stamp.last_change`. Returns once a write would give any of them
    a later ctime, and with `has_others` any other file too. Raises OSError."""
    with open(path, "wb", io.DEFAULT_BUFFER_SIZE) as manifest:  # noqa: PTH123 - slow
        manifest.write(msgpack.packb(changes))
        manifest.flush()
        handle = manifest.fileno()
        newest_ns = os.fstat(handle).st_ctime_ns if has_others else max((row[1] for row in changes.values()), default=0)
        for waits in range(MAX_TICK_WAITS):
            if os.fstat(handle).st_ctime_ns > newest_ns:
                return
            if waits:
                time.sleep(TICK_SECONDS)
            os.utime(handle)


def read_manifest(path: str | Path, most_bytes: int = MOST_MANIFEST_BYTES) -> Any:
    """What the node has noted in an attempt's folder, or None. The job may have put anything in its place."""
    with opened(path) as handle, suppress(OSError, ValueError, TypeError, msgpack.UnpackException):
        if handle is not None:
            return msgpack.unpackb(read_fully(handle, min(os.fstat(handle).st_size, most_bytes), 0), use_list=False)
    return None


@contextmanager
def open_quietly(location: bytes) -> Iterator[int]:
    """A descriptor for reading that leaves the access time to the job's own reads. Raises OSError."""
    handle = open_unnoticed(location)
    try:
        yield handle
    finally:
        os.close(handle)
