"""Finds signs that a save was interrupted, in files that are not being written."""

from __future__ import annotations

import json
import os
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from p2p.worker.folder_scan import Stamp, open_quietly
from p2p.worker.snapshots import names
from p2p.worker.snapshots.names import Role, is_weights, parent_of
from p2p.worker.snapshots.places import Listing, user_path

MOST_READ = 200  # of the changed files, the newest
ZIP_END_BYTES = 22 + 65_535  # the end record and the longest comment
MOST_HEADER_BYTES = 4 << 20
FEW_BYTES = 100  # as in a lock file, or a status of a few words
SMALLER = 0.9  # of the size that the previous save had


class Sign(NamedTuple):
    """`is_certain` means that the file is unusable, and not merely suspicious compared with the previous save."""

    path: bytes
    reason: str
    is_certain: bool = False


def signs(
    changed: Collection[bytes],
    incidental: Collection[bytes],
    listing: Listing,
    before: Listing,
    locate: Callable[[bytes], bytes],
) -> Iterator[Sign]:
    """`changed` are the paths in which `listing` differs from `before`, that of the last snapshot. `incidental` are
    those of them whose size says nothing. `listing` has no logs."""
    present = [path for path in changed if path in listing]
    newest = sorted(present, key=lambda path: listing[path].ctime_ns)[-MOST_READ:]
    unknown = []
    for path in (path for path in newest if listing[path].is_file):
        whole = is_whole(locate(path))
        if whole is False:
            yield Sign(path, f"{user_path(path)} is cut off", is_certain=True)
        elif whole is None and path not in incidental and not was_moved(path, listing):
            unknown.append(path)
    gone = [path for path in changed if path not in listing and path in before and _holds_state(path, before)]
    if gone and not _has_successor(gone, incidental, listing, before):
        yield Sign(min(gone), f"{user_path(min(gone))} was deleted, and no checkpoint is left")
    yield from _smaller(unknown, listing, before)
    yield from _sparser([path for path in newest if listing[path].is_directory], listing)


def _holds_state(path: bytes, listing: Listing) -> bool:
    return listing[path].is_file and (names.may_be_weights(path) or listing[path].size >= FEW_BYTES)


def _has_successor(gone: Collection[bytes], incidental: Collection[bytes], listing: Listing, before: Listing) -> bool:
    """Whether a save remains after the deletion: another file of their series, or one that was written since."""
    deleted, written_ns = set(map(names.series_of, gone)), max(before[path].mtime_ns for path in gone)
    left = [path for path in listing if path not in incidental and _holds_state(path, listing)]
    if any(map(names.is_weights, gone)):
        left = list(filter(names.may_be_weights, left))
    return any(listing[path].mtime_ns >= written_ns or names.series_of(path) in deleted for path in left)


def stays_open(location: bytes) -> bool:
    """Whether it is a lock file or part of an SQLite database, which a program keeps open between saves."""
    database = location.rpartition(b"-")[0] if location.endswith((b"-wal", b"-shm", b"-journal")) else location
    with suppress(OSError), open_quietly(database) as handle:
        start = os.pread(handle, FEW_BYTES, 0)
        return start.startswith(b"SQLite format 3") or (location.endswith(b"lock") and len(start) < FEW_BYTES)
    return False


def was_moved(path: bytes, listing: Listing) -> bool:
    """Whether it, or a directory above it, was renamed after it was written. That changes only the inode's time."""
    while (stamp := listing.get(path)) is not None:
        if stamp.ctime_ns > stamp.mtime_ns:
            return True
        path = parent_of(path)
    return False


class Renames:
    """Recognizes the renames that `was_moved` misses: most follow the last write within one tick of the kernel's clock.

    The directory is then no older than the file. That also holds for a file that was cut off in the tick of its
    creation, so it must be a new file with the size of its predecessor in `before`. It must not end in zeros, as
    one does that was only allocated.
    """

    def __init__(self, before: Listing, locate: Callable[[bytes], bytes]) -> None:
        self._before, self._locate = before, locate
        self._sizes = {(names.series_of(path), stamp.size) for path, stamp in before.items() if stamp.is_file}

    def includes(self, path: bytes, stamp: Stamp) -> bool:
        old = self._before.get(path)
        if (old is None or old.inode != stamp.inode) and (names.series_of(path), stamp.size) in self._sizes:
            location = self._locate(path)
            with suppress(OSError), open_quietly(location) as handle:
                is_filled = any(os.pread(handle, 8, max(stamp.size - 8, 0)))
                return is_filled and Path(os.fsdecode(location)).parent.stat().st_mtime_ns >= stamp.mtime_ns
        return False


def _smaller(paths: Collection[bytes], listing: Listing, before: Listing) -> Iterator[Sign]:
    """Files that are much smaller than their predecessors."""
    least: dict[bytes, int] = {}
    for path, stamp in before.items() if any(path not in before for path in paths) else ():
        if stamp.is_file:
            series = names.series_of(path)
            least[series] = min(least.get(series, stamp.size), stamp.size)
    for path in paths:
        size, usual = listing[path].size, before[path].size if path in before else least.get(names.series_of(path), 0)
        if not size and (usual or is_weights(path)):
            yield Sign(path, f"{user_path(path)} is empty")
        elif size < SMALLER * usual and (names.may_be_weights(path) or usual >= FEW_BYTES):
            yield Sign(path, f"{user_path(path)} is smaller than in the previous save")


def _sparser(directories: Collection[bytes], listing: Listing) -> Iterator[Sign]:
    """Numbered directories, such as ``checkpoint-2``, that have only some of the files of their predecessors."""
    numbered = {names.series_of(path): path for path in directories if names.is_numbered(path)}
    siblings = defaultdict[bytes, list[bytes]](list)
    for path, stamp in listing.items() if numbered else ():
        if stamp.is_directory and (series := names.series_of(path)) in numbered and path != numbered[series]:
            siblings[series].append(path)
    for series, others in siblings.items():
        path, previous = numbered[series], max(others, key=lambda other: listing[other].mtime_ns)
        has, had = _contents(path, listing), _contents(previous, listing)
        lacking = sorted(name for name in had.keys() - has.keys() if had[name])
        if any(map(is_weights, has)):  # an evaluation may add its results later
            lacking = [name for name in lacking if names.may_be_weights(name) or names.role_of(name) >= Role.STATE]
        if has.keys() < had.keys() and lacking:
            name = lacking[0].decode(errors="backslashreplace")
            yield Sign(path, f"{user_path(path)} lacks {name!r}, which the previous save has")


def _contents(directory: bytes, listing: Listing) -> dict[bytes, bool]:
    """The series of the files below a directory, and whether each may hold a part of a save."""
    start = directory + b"/"
    inside = (path for path, stamp in listing.items() if path.startswith(start) and stamp.is_file)
    return {names.series_of(path[len(start) :]): _holds_state(path, listing) for path in inside}


def is_whole(location: bytes) -> bool | None:
    """Whether a file is complete, if its format shows that: ZIP (``torch.save``, ``.npz``, ``.keras``), safetensors,
    pickle or JSON. Otherwise None."""
    with suppress(OSError), open_quietly(location) as handle:
        return _is_whole(handle, os.fstat(handle).st_size, names.suffix(location))
    return None


def _is_whole(handle: int, size: int, suffix: bytes) -> bool | None:
    start = os.pread(handle, 9, 0)

    def end(length: int) -> bytes:
        return os.pread(handle, length, max(size - length, 0))

    if start.startswith(b"PK\x03\x04"):
        return b"PK\x05\x06" in end(ZIP_END_BYTES)
    if suffix in (b"pkl", b"pickle") and start.startswith(b"\x80"):
        return end(1) == b"."
    if suffix == b"json" and start.startswith((b"{", b"[")):
        return None if end(64).rstrip().endswith((b"}", b"]")) else False
    if suffix == b"safetensors" and start.endswith(b"{"):
        return _has_all_tensors(handle, size, int.from_bytes(start[:8], "little"))
    return None


def _has_all_tensors(handle: int, size: int, header_bytes: int) -> bool | None:
    if header_bytes > MOST_HEADER_BYTES:
        return None
    if size < 8 + header_bytes:
        return False
    try:
        tensors = json.loads(os.pread(handle, header_bytes, 8))
        ends = [int(tensor["data_offsets"][1]) for name, tensor in tensors.items() if name != "__metadata__"]
    except (ValueError, LookupError, TypeError, AttributeError, OverflowError, RecursionError):
        return None
    return size >= 8 + header_bytes + max(ends, default=0)
