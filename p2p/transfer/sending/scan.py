"""Hashes a folder into a tree. Blocks; large files are hashed in parallel."""

from __future__ import annotations

import os
import stat
from collections import ChainMap
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import cast

from p2p.system.portable import READ_NO_FOLLOW, permissions, pread, with_slashes
from p2p.transfer.content import CHUNK_BYTES, digest_of, hash_file, read_fully
from p2p.transfer.durable import NFS_PLACEHOLDER
from p2p.transfer.sending.remembered import RememberedFolder
from p2p.transfer.tree import MAX_PATH, BadTree, Entry, Tree, check_entry, shown, tree_of

TRIES = 3  # of a file that is written while it is read
THREADS = min(4, os.cpu_count() or 1)
MOST_NAMED = 3  # problems per message
_GONE = (FileNotFoundError, NotADirectoryError)


class Places(Mapping[str, Path]):
    """Each object's path, built lazily because creating a Path costs more than reading a small file."""

    def __init__(self, folder: Path, names: Mapping[str, bytes]) -> None:
        self._top, self._names = os.fsencode(folder), names

    def __getitem__(self, id: str) -> Path:
        return Path(os.fsdecode(self.name(id)))

    def name(self, id: str) -> bytes:
        name = self._names[id]
        return self._top + b"/" + name if name else self._top

    def __iter__(self) -> Iterator[str]:
        return iter(self._names)

    def __len__(self) -> int:
        return len(self._names)


@dataclass(frozen=True)
class Scanned:
    """`files` has each object's path. `skipped` describes omitted paths, such as sockets, pipes and devices.
    `times` has the modification times of the paths, in nanoseconds."""

    tree: Tree
    files: Mapping[str, Path]
    skipped: list[str] = field(default_factory=list)
    times: Mapping[bytes, int] = field(default_factory=dict)


def all_files(folder: Path) -> Iterator[bytes]:
    """The paths of all files, links, and empty or unreadable folders below `folder`."""
    top = os.fsencode(folder)
    waiting = [b""]
    while waiting:
        at = waiting.pop()
        try:
            with os.scandir(os.path.join(top, at)) as found:  # noqa: PTH118 - bytes
                entries = [entry for entry in found if not NFS_PLACEHOLDER.match(entry.name)]
        except _GONE:
            continue
        except OSError:
            yield at
            continue
        if not entries and at:
            yield at
        for entry in entries:
            path = at + b"/" + entry.name if at else entry.name
            if entry.is_dir(follow_symlinks=False):
                waiting.append(path)
            else:
                yield path


def scan(
    folder: Path,
    paths: Iterable[bytes] | None = None,
    done: Callable[[int], None] = lambda size: None,
    *,
    lenient: bool = False,
    remembered: RememberedFolder | None = None,
) -> Scanned:
    """Builds the tree of a file, a folder or some `paths` in it. `done` is called with each file's size.

    Vanished paths are omitted. Raises BadTree for files that keep changing, unreadable paths and links that lead out;
    if `lenient`, these are `skipped` instead. `remembered` files are not read again.
    """
    if not folder.is_dir():
        return _single(folder, done)
    top = os.fsencode(folder)
    prefix = os.path.join(top, b"")  # noqa: PTH118 - bytes, and Path objects cost as much as reading a small file
    entries: list[Entry] = []
    skipped: list[str] = []
    problems: list[str] = []
    files: dict[str, bytes] = {}
    times: dict[bytes, int] = {}

    def add(found: Entry | BadTree | None) -> None:
        if isinstance(found, BadTree):
            problems.append(str(found))
        elif found is not None:
            entries.append(found)
            if found.is_file:
                files[found.object] = found.path
                done(found.size)

    def has_read(found: Entry | BadTree | None, status: os.stat_result) -> None:
        add(found)
        if isinstance(found, Entry):
            times[found.path] = status.st_mtime_ns
            if remembered is not None:
                remembered.note(found.path, status, found.content)

    large: list[tuple[bytes, bytes, os.stat_result]] = []
    for name in all_files(folder) if paths is None else paths:
        path = prefix + name
        try:
            status = os.lstat(path)
        except _GONE:
            continue
        except OSError as error:
            add(_unreadable(name, error))
            continue
        mode, times[name] = status.st_mode, status.st_mtime_ns
        if stat.S_ISREG(mode):
            known = remembered.chunks_of(name, status) if remembered is not None else None
            if known is not None:
                add(Entry(name, stat.S_IFREG | permissions(mode), status.st_size, known))
            elif status.st_size > CHUNK_BYTES:
                large.append((path, name, status))
            else:
                has_read(*_read(path, name, status))
        elif stat.S_ISLNK(mode):
            add(_link(top, path, name))
        elif stat.S_ISDIR(mode):
            add(_empty_folder(path, name, mode))
        else:
            skipped.append(f"{shown(name)} is neither a file nor a folder")
    if problems and not lenient:
        raise _all_of(problems)
    if large:
        with ThreadPoolExecutor(THREADS, thread_name_prefix="hash") as pool:
            for found, status in pool.map(lambda file: _read(*file), large):
                has_read(found, status)
    if problems and not lenient:
        raise _all_of(problems)
    if remembered is not None:
        remembered.save()
    return Scanned(tree_of(entries), Places(folder, files), skipped + problems, times)


def merged(first: Scanned, second: Scanned) -> Scanned:
    """Both folders as one. An entry of `second` replaces that of `first` with the same path."""
    entries = {entry.path: entry for entry in (*first.tree.entries, *second.tree.entries)}
    files = ChainMap(dict(second.files), cast("dict[str, Path]", first.files))
    return Scanned(tree_of(entries.values()), files, first.skipped + second.skipped, {**first.times, **second.times})


def _single(path: Path, done: Callable[[int], None]) -> Scanned:
    name = os.fsencode(path)
    try:
        path = path.resolve(strict=True)
        status = path.stat()
    except OSError as error:
        raise _unreadable(name, error) from None
    if not stat.S_ISREG(status.st_mode):
        raise BadTree(f"{shown(name)} is neither a file nor a folder")
    found, status = _read(os.fsencode(path), name, status)
    if not isinstance(found, Entry):
        raise found or BadTree(f"{shown(name)} is gone")
    done(found.size)
    return Scanned(
        tree_of([found._replace(path=b"")]), Places(path, {found.object: b""}), times={b"": status.st_mtime_ns}
    )


def _all_of(problems: list[str]) -> BadTree:
    more = len(problems) - MOST_NAMED
    return BadTree("; ".join(problems[:MOST_NAMED]) + (f"; and {more} more" if more > 0 else ""))


def _unreadable(name: bytes, error: OSError) -> BadTree:
    return BadTree(f"{shown(name)} cannot be read: {error.strerror}")


def _read(path: bytes, name: bytes, before: os.stat_result) -> tuple[Entry | BadTree | None, os.stat_result]:
    """Hashes a file, and returns its entry (None if it is gone) and its status when it was read."""
    if len(name) > MAX_PATH:
        return BadTree(f"{shown(name)} is too long a name"), before
    handle = -1
    try:
        handle = os.open(path, READ_NO_FOLLOW)  # it may be a pipe by now
        for _ in range(TRIES):
            size, chunks = _hash(handle, before.st_size)
            after = os.fstat(handle)
            if size == before.st_size == after.st_size and before.st_mtime_ns == after.st_mtime_ns:
                return Entry(name, stat.S_IFREG | permissions(after.st_mode), size, chunks), after
            before = after
        return BadTree(f"{shown(name)} is being written; try again when it is done"), before
    except _GONE:
        return None, before
    except OSError as error:
        return _unreadable(name, error), before
    finally:
        if handle >= 0:
            os.close(handle)


def _hash(handle: int, size: int) -> tuple[int, bytes]:
    if size >= CHUNK_BYTES:
        return hash_file(handle)
    data = pread(handle, size + 1, 0)  # one extra byte detects growth
    if len(data) < size:
        data = read_fully(handle, size + 1, 0)
    return len(data), digest_of(data) if data else b""


def _empty_folder(path: bytes, name: bytes, mode: int) -> Entry | BadTree | None:
    try:
        os.scandir(path).close()
    except _GONE:
        return None
    except OSError as error:
        return _unreadable(name, error)
    return Entry(name, stat.S_IFDIR | permissions(mode), 0, b"")


def leads_out(folder: Path, name: bytes) -> bool:
    """Whether `scan` rejects the link `name` because of its target."""
    return isinstance(_link(os.fsencode(folder), os.fsencode(folder) + b"/" + name, name), BadTree)


def _link(top: bytes, path: bytes, name: bytes) -> Entry | BadTree | None:
    """A link's entry. An absolute link into the folder, as from ``ln -s $PWD/data``, is made relative."""
    try:
        target = os.fsencode(with_slashes(os.fsdecode(os.readlink(path))))  # noqa: PTH115 - bytes
    except OSError:
        return None  # it has just been replaced
    entry = Entry(name, stat.S_IFLNK | 0o777, 0, target)
    try:
        check_entry(entry)
    except BadTree as error:
        inside = _relative(top, name, target)
        if inside is None:
            return error
        entry = entry._replace(content=inside)
    return entry


def _relative(top: bytes, name: bytes, target: bytes) -> bytes | None:
    """The target relative to the link's folder, or None if it is outside `top`."""
    steps = [step for step in target.split(b"/") if step not in (b"", b".")]
    while steps and steps[0] == b"..":
        del steps[0]
    if b".." in steps:
        return None  # where that leads depends on other links
    real = os.path.realpath(top)
    for base in (real, os.path.abspath(top)):  # noqa: PTH100 - bytes
        place = os.path.normpath(os.path.join(base, os.path.dirname(name), target))  # noqa: PTH118, PTH120
        if place == base or place.startswith(base + b"/"):
            return os.path.relpath(place, os.path.join(base, os.path.dirname(name)))  # noqa: PTH118, PTH120
    return None
