"""Spares an arriving tree the parts that this node has already. Small parts are not worth the search. Blocks.

It applies to parts above 32 KiB, and verifies every part that it takes:

- A download waits while another one receives 4 MiB or more of the same files, and then asks for room for the rest. A
  repair gives way to a normal download (`fetches`).
- It takes over the partial files of waiting and stopped downloads, so they take their space once.
- Equal parts of a large file are downloaded once.
- Before a download or an upload, the node copies equal parts from other arrivals and from `LIKELY_TREES`. An index of
  all parts would grow with the store.
"""

from __future__ import annotations

import heapq
import time
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import suppress
from itertools import chain, filterfalse
from pathlib import Path

from p2p.filestore.freeing.cleaner import COMING_SECONDS
from p2p.filestore.storing.store import BadPart, IncomingTree, Missing, Store
from p2p.transfer.content import CHUNK_BYTES
from p2p.transfer.packs import SMALL_BYTES
from p2p.transfer.parts import FileChunk, Parts

LIKELY_TREES = 16  # so many of the most recently used trees are searched, and so many of the nearest in size
SEARCHED_ENTRIES = 5_000  # besides a number in proportion to the arriving tree
HOLE_BYTES_PER_ENTRY = 1 << 30  # searching so many digests of zeros costs about as much as one entry
Source = tuple[FileChunk, Path | None]  # a part here, and the folder of the arrival that has received it


def large_missing(arrival: IncomingTree) -> set[str]:
    return {part.object for _, part in _large(arrival.parts, arrival.missing())}


def repeated(arrival: IncomingTree) -> set[int]:
    """The missing parts that `fill` can copy from another missing one."""
    first: dict[bytes, int] = {}
    return {n for n, part in _large(arrival.parts, arrival.missing()) if first.setdefault(part.digest, n) != n}


def admit(store: Store, arrival: IncomingTree, make_room: Callable[[int], None], waiting: Container[str] = ()) -> None:
    """Takes over the files of idle arrivals and of the `waiting` roots, and makes room for the rest. Raises OSError."""
    arrival.written_at, since = 0.0, time.time() - COMING_SECONDS  # `make_room` counts only the others
    arrival.skip_stored(large_missing(arrival))
    wanted = large_missing(arrival)
    for other in store.arrivals():
        if other is not arrival and (other.touched_at <= since or other.tree.root in waiting):
            for id in wanted.intersection(other.sizes):
                with suppress(OSError):
                    arrival.take_over(id, other)
    arrival.reserve(make_room, _present_bytes(store, arrival))


def _present_bytes(store: Store, arrival: IncomingTree) -> int:
    """The data of the files that a tree with holes does not lack."""
    if arrival.data_bytes in (None, arrival.tree.size):
        return 0
    missing = set(arrival.missing_objects())
    return sum(store.data_bytes(entry) for entry in arrival.tree.entries if entry.size and entry.object not in missing)


def fill(
    store: Store, arrival: IncomingTree, must_stop: Callable[[], bool], only: Container[bytes] | None = None
) -> bool:
    """Takes the missing parts that are here, if their digests are in `only`. Returns False if it stopped early."""
    wanted: dict[bytes, list[int]] = {}
    for number, part in _large(arrival.parts, arrival.missing()):
        if arrival.sizes[part.object] > CHUNK_BYTES and (only is None or part.digest in only):
            wanted.setdefault(part.digest, []).append(number)
    for source in _search(store, arrival) if wanted else ():
        numbers = wanted.get(source[0].digest, [])
        while numbers and _copy(store, source, arrival, numbers[-1]):
            numbers.pop()
            if must_stop():
                return False
    return True


def _search(store: Store, arrival: IncomingTree) -> Iterator[Source]:
    """The parts of likely earlier versions. Unlike an index, this search is limited by the size of the arrival."""
    budget = SEARCHED_ENTRIES + 2 * len(arrival.tree.entries) + arrival.tree.most_data_bytes // SMALL_BYTES
    arrivals, left = store.arrivals(), budget  # before the trees, in case that one of them finishes meanwhile
    held = [tree for tree in store.held() if tree.size > CHUNK_BYTES]
    recent = heapq.nlargest(LIKELY_TREES, held, key=lambda tree: tree.used_at)
    similar = heapq.nsmallest(LIKELY_TREES, held, key=lambda tree: (abs(tree.size - arrival.tree.size), -tree.used_at))
    for tree in dict.fromkeys(chain.from_iterable(zip(similar, recent, strict=True))):
        if (cost := tree.files + tree.data_bytes // CHUNK_BYTES + tree.hole_bytes // HOLE_BYTES_PER_ENTRY) <= left:
            left -= cost
            with suppress(Missing, OSError):
                parts = Parts(store.tree(tree.root))
                yield from ((part, None) for _, part in _large(parts, parts.to_copy()))
    for other in reversed(arrivals):
        if len(other.parts) <= budget:
            budget -= len(other.parts)
            received = filterfalse(other.is_missing, other.parts.to_copy())
            yield from ((part, other.folder) for _, part in _large(other.parts, received))


def _large(parts: Parts, numbers: Iterable[int]) -> Iterator[tuple[int, FileChunk]]:
    return ((number, parts[number]) for number in numbers if parts.lengths[number] > SMALL_BYTES)


def _copy(store: Store, source: Source, arrival: IncomingTree, number: int) -> bool:
    """Returns False if the source is gone or damaged. A full disk is left for the download to report."""
    (part, folder), data = source, None
    with suppress(OSError, BadPart):
        with suppress(FileNotFoundError):  # the store has the object
            data = part.read_from(folder / part.object) if folder else None
        arrival.write(number, data or store.content.read([(part.object, part.offset, part.length)])[0])
    return not arrival.is_missing(number)
