"""Spares an arriving tree the parts that this node has already, or is receiving for another tree. Blocks.

Arrivals with the same object write to one file. Other equal parts are copied and verified, unless they are small.
"""

from __future__ import annotations

import heapq
import threading
import time
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from itertools import chain, filterfalse
from pathlib import Path
from weakref import WeakKeyDictionary

from p2p.filestore.keeper import COMING_SECONDS
from p2p.filestore.store import BadPart, Incoming, Missing, Store
from p2p.transfer.content import CHUNK_BYTES
from p2p.transfer.packs import SMALL_BYTES
from p2p.transfer.parts import Part, Parts

LIKELY_TREES = 16  # so many of the most recently used trees are searched, and so many of the nearest in size
SEARCHED_ENTRIES = 5_000  # besides a number in proportion to the arriving tree
CLAIM_SECONDS = 10.0  # a part that another request has not delivered by then is requested again
Source = tuple[Part, Path | None]  # a part here, and the folder of the arrival that has received it
_sharing = threading.Lock()  # or two arrivals could each create the other's file


def admit(store: Store, arrival: Incoming, make_room: Callable[[int], None]) -> None:
    """Makes room for the bytes that no other arrival has or has reserved, and shares their files. Raises OSError."""
    arrival.written_at, since = 0.0, time.time() - COMING_SECONDS  # `make_room` counts only the others
    large = {id for id, size in arrival.sizes.items() if size > SMALL_BYTES}
    twins: dict[str, tuple[int, Incoming]] = {}  # by object: the bytes that it saves
    for other in store.arrivals():
        for id in large.intersection(other.sizes) if other is not arrival else ():
            if (lacking := arrival.missing_of([id])) and other.can_share(id) and not arrival.path_of(id).exists():
                saved = lacking - (0 if other.written_at >= since else other.missing_of([id]))
                twins[id] = max(twins.get(id, (-1, other)), (saved, other), key=lambda twin: twin[0])
    make_room(arrival.missing_bytes - sum(saved for saved, _ in twins.values()))
    for id, (_, other) in twins.items():
        with _sharing, suppress(OSError):
            arrival.share(id, other)


def fill(store: Store, arrival: Incoming, must_stop: Callable[[], bool], only: Container[bytes] | None = None) -> bool:
    """Takes the missing parts that are here, if their digests are in `only`. Returns False if it stopped early."""
    wanted: dict[bytes, list[int]] = {}
    for number, part in _large(arrival.parts, arrival.missing()):
        is_likely = part.object in arrival.shared or arrival.sizes[part.object] > CHUNK_BYTES
        if is_likely and (only is None or part.digest in only):
            wanted.setdefault(part.digest, []).append(number)
    for source in _search(store, arrival) if wanted else ():
        numbers = wanted.get(source[0].digest, [])
        while numbers and _copy(store, source, arrival, numbers[-1]):
            numbers.pop()
            if must_stop():
                return False
    return True


def _search(store: Store, arrival: Incoming) -> Iterator[Source]:
    """The parts of likely earlier versions. Unlike an index, this search is limited by the size of the arrival."""
    budget = SEARCHED_ENTRIES + 2 * len(arrival.tree.entries) + arrival.tree.size // SMALL_BYTES
    arrivals, left = store.arrivals(), budget  # before the trees, in case that one of them finishes meanwhile
    held = [one for one in store.held() if one.size > CHUNK_BYTES]
    recent = heapq.nlargest(LIKELY_TREES, held, key=lambda one: one.used_at)
    similar = heapq.nsmallest(LIKELY_TREES, held, key=lambda one: (abs(one.size - arrival.tree.size), -one.used_at))
    for one in dict.fromkeys(chain.from_iterable(zip(similar, recent, strict=True))):
        if (cost := one.files + one.size // CHUNK_BYTES) <= left:
            left -= cost
            with suppress(Missing, OSError):
                parts = Parts(store.tree(one.root))
                yield from ((part, None) for _, part in _large(parts, range(len(parts))))
    for other in reversed(arrivals):
        if len(other.parts) <= budget:
            budget -= len(other.parts)
            received = filterfalse(other.is_missing, range(len(other.parts)))
            yield from ((part, other.folder) for _, part in _large(other.parts, received))


def _large(parts: Parts, numbers: Iterable[int]) -> Iterator[tuple[int, Part]]:
    return ((number, parts[number]) for number in numbers if parts.lengths[number] > SMALL_BYTES)


def _copy(store: Store, source: Source, arrival: Incoming, number: int) -> bool:
    """Returns False if the source is gone or damaged. A full disk is left for the download to report."""
    (part, folder), data = source, None
    if arrival.parts[number].object in arrival.shared and arrival.confirm(number):
        return True
    with suppress(OSError, BadPart):
        with suppress(FileNotFoundError):  # the store has the object
            data = part.read_from(folder / part.object) if folder else None
        arrival.write(number, data or store.read_object(part.object, part.length, part.offset))
    return not arrival.is_missing(number)


class Claims:
    """Lets concurrent downloads request each digest once, also if it occurs several times in one tree. Thread-safe."""

    def __init__(self, store: Store) -> None:
        self._store, self._changed = store, threading.Condition()
        self._requested: dict[bytes, tuple[Incoming, int]] = {}
        self._found: WeakKeyDictionary[Incoming, dict[bytes, Source | None]] = WeakKeyDictionary()

    def watch(self, arrival: Incoming) -> Callable[[list[int]], AbstractContextManager[list[int]]]:
        """Notes from now on where the missing parts arrive. Returns the `claim` for a `Download`."""
        found = dict.fromkeys(part.digest for _, part in _large(arrival.parts, arrival.missing()))
        with self._changed:
            self._found[arrival] = found
        return partial(self._claim, arrival, found)

    @contextmanager
    def _claim(self, arrival: Incoming, found: dict[bytes, Source | None], numbers: list[int]) -> Iterator[list[int]]:
        def is_free(number: int, digest: bytes) -> bool:
            return bool(found.get(digest)) or self._requested.get(digest) in (None, (arrival, number))

        large = dict(_large(arrival.parts, numbers))
        with self._changed:
            self._changed.wait_for(lambda: all(is_free(n, part.digest) for n, part in large.items()), CLAIM_SECONDS)
            own = {part.digest: number for number, part in reversed(large.items()) if not found.get(part.digest)}
            self._requested.update((digest, (arrival, number)) for digest, number in own.items())
        try:
            for number, part in large.items():
                if (source := found.get(part.digest)) and not _copy(self._store, source, arrival, number):
                    found[part.digest] = None
            yield [number for number in numbers if number not in large or own.get(large[number].digest) == number]
        finally:
            with self._changed:
                for digest, number in own.items():
                    self._requested.pop(digest, None)
                    for others in () if arrival.is_missing(number) else self._found.values():
                        if digest in others:
                            others[digest] = large[number], arrival.folder
                self._changed.notify_all()
