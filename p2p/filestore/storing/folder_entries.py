"""Creates the entries of a shared folder (`shared_folder`), and returns their metadata. Blocks.

A file is a hard link to its object. A packed object has no file to link to, so its first path gets a copy.
"""

# ruff: noqa: PTH101, PTH102, PTH211 - a Path for each of thousands of files takes longer than the work on them

from __future__ import annotations

import errno
import os
import stat
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, Protocol

from p2p.filestore.storing.objects import ObjectFiles
from p2p.transfer.incoming import Missing
from p2p.transfer.times import Times, of_folders
from p2p.transfer.tree import Entry

COPIES_AT_ONCE = 256


class EntryStat(NamedTuple):
    """An entry's lstat fields. Only the mode is recorded for a folder."""

    mode: int
    inode: int = 0
    size: int = 0
    mtime_ns: int = 0


class FolderObjects(Protocol):
    """The part of `Store` that shared folders use."""

    content: ObjectFiles

    def is_sound(self, id: str) -> bool: ...

    def lose(self, ids: Collection[str]) -> None: ...

    def loosen(self, packs: Iterable[str]) -> None: ...

    def copy_object(self, entry: Entry, target: Path) -> None: ...


def create_all(
    store: FolderObjects, top: bytes, wanted: Mapping[bytes, Entry | None], packed: Mapping[str, bytes]
) -> dict[bytes, EntryStat]:
    """Creates the `wanted` paths after the prefix `top`. `packed` has the path for the copy of each packed object.
    Raises Missing."""
    made = {path: create(store, None, top + path) for path in sorted(path for path in wanted if wanted[path] is None)}
    entries = {path: entry for path, entry in wanted.items() if entry is not None}
    executable = {entry.object for entry in entries.values() if entry.mode & 0o111 and entry.size}
    copies = [(id, path, entries[path].size) for id, path in packed.items()]
    for at in range(0, len(copies), COPIES_AT_ONCE):
        made |= _copy(store.content, top, executable, copies[at : at + COPIES_AT_ONCE])
    for path, entry in entries.items():
        if path not in made:
            id = entry.object if entry.size else ""
            shared = entry._replace(mode=entry.mode | 0o100) if id in executable else entry  # links share one mode
            source = top + packed[id] if id in packed and packed[id] in made else None
            made[path] = create(store, shared, top + path, source)
    return made


def _copy(
    content: ObjectFiles, top: bytes, executable: Collection[str], copies: Sequence[tuple[str, bytes, int]]
) -> dict[bytes, EntryStat]:
    """Writes each (id, path, size). It leaves out what it cannot read, for `create` to find that the object is gone."""
    made: dict[bytes, EntryStat] = {}
    try:
        found = content.read((id, 0, size) for id, _, size in copies)
    except FileNotFoundError:
        return made
    for (id, path, size), data in zip(copies, found, strict=True):
        if len(data) == size:
            made[path] = _write(top + path, data, 0o755 if id in executable else 0o644)
    return made


def _write(path: bytes, data: bytes, mode: int) -> EntryStat:
    handle = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode)
    try:
        while data:
            data = data[os.write(handle, data) :]
        status = os.fstat(handle)
        if status.st_mode != stat.S_IFREG | mode:  # because of the umask
            os.fchmod(handle, mode)
    finally:
        os.close(handle)
    return EntryStat(stat.S_IFREG | mode, status.st_ino, status.st_size, status.st_mtime_ns)


def create(store: FolderObjects, entry: Entry | None, path: bytes, source: bytes | None = None) -> EntryStat:
    """Creates a file, a link or a folder (None). A file is a hard link to `source`, or to its loose object."""
    if entry is None:
        os.mkdir(path)
        os.chmod(path, 0o755)  # noqa: S103 - an overlay takes its permissions from here
        return EntryStat(stat.S_IFDIR | 0o755)
    if entry.is_link:
        os.symlink(entry.content, path)
        return EntryStat(*stamp(path))
    if entry.size:
        _link(store, entry, path, source)
    else:
        os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, entry.mode & 0o700))
    mode, *others = stamp(path)
    wanted = stat.S_IFREG | (0o755 if (mode | entry.mode) & 0o111 else 0o644)
    if mode != wanted:
        os.chmod(path, stat.S_IMODE(wanted))
    return EntryStat(wanted, *others)


def _link(store: FolderObjects, entry: Entry, path: bytes, source: bytes | None) -> None:
    try:
        os.link(source or store.content.name(entry.object), path)
    except FileNotFoundError:
        store.lose([entry.object])
        raise Missing(f"the content {entry.object[:12]} is gone") from None
    except OSError as error:
        if error.errno != errno.EMLINK:  # the link limit was reached
            raise
        store.copy_object(entry, Path(os.fsdecode(path)))


def set_times(top: bytes, made: Mapping[bytes, EntryStat], times: Times) -> dict[bytes, EntryStat]:
    """Sets the times of new entries, and returns their changed metadata. Of several links to one object, the first
    decides. An object that has a link elsewhere keeps its time, because a job may be using it."""
    by_inode = defaultdict[int, list[bytes]](list)
    for path, seen in made.items():
        by_inode[seen.inode].append(path)
    folders, changed = by_inode.pop(0, []), dict[bytes, EntryStat]()
    for paths in by_inode.values():
        first = min(paths)
        with suppress(OSError):
            if first in times and os.lstat(top + first).st_nlink <= len(paths) + 1:  # the store has one link
                os.utime(top + first, ns=(times[first], times[first]), follow_symlinks=False)
                changed |= dict.fromkeys(paths, EntryStat(*stamp(top + first)))
    newest = of_folders(times)
    for path in folders:
        if (time_ns := times.get(path, newest.get(path))) is not None:
            os.utime(top + path, ns=(time_ns, time_ns))
    return changed


def stamp(path: bytes) -> tuple[int, int, int, int]:
    """The fields of `EntryStat`, also for a folder. All are 0 if the path cannot be reached."""
    try:
        status = os.lstat(path)
    except OSError:
        return 0, 0, 0, 0
    return status.st_mode, status.st_ino, status.st_size, status.st_mtime_ns
