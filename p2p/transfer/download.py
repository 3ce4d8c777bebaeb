"""Downloads a tree from several nodes in parallel. Blocks.

Requests are sized to take about a second, so faster nodes deliver more. Fewer than four nodes get several requests at a
time, because one connection does not fill a long link. At the end, late batches are also requested from another node.
Corrupt or missing parts are retried, elsewhere if possible.
"""

from __future__ import annotations

import math
import threading
import time
from collections import deque
from collections.abc import Callable, Container, Iterable, Sequence, Set
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import dataclass, replace
from itertools import takewhile

from coordination.http.link import Address, Link, LinkBroken, LinkRefused, Links
from p2p.transfer import listing, stripes
from p2p.transfer.content import CHUNK_BYTES
from p2p.transfer.incoming import BadPart, IncomingTree
from p2p.transfer.parts import batches, ranges
from p2p.transfer.rates import RateMeter
from p2p.transfer.sparse_body import SPARSE, PartsResponse, shows_rate
from p2p.transfer.tree import Tree

FIRST_BATCH_BYTES, MOST_BATCH_BYTES = 8 << 20, 32 << 20
BATCH_SPANS = 300  # ranges in one request: its first line may have 8,000 characters
GROUP_BYTES, GROUP_PARTS = 1 << 20, 512  # small parts are read, verified and written together
READ_BYTES = 256 << 10  # counted together for the rate, since a whole part may take a minute
STREAMS = 4  # concurrent requests
FAST_SHARE = 0.6  # of the largest batch, per second. On a slower link, more requests would only delay the journal.
TRIES = 4  # consecutive failures before a source is dropped
PAUSE_SECONDS = 0.2
LATE_SECONDS = 3.0  # a slower batch may also be requested from another node
LOOK_SECONDS = 0.1  # how often a paused download checks whether it may continue


class Unavailable(Exception):
    """No node can supply the missing data. The message has each node's error."""


class Denied(Unavailable):
    """Every node has rejected the token, or its role. `status` is 401 or 403."""

    def __init__(self, refusal: LinkRefused) -> None:
        super().__init__(str(refusal))
        self.status = refusal.status


class Stopped(Exception):
    """The download was cancelled."""


class _Enough(Exception):
    """The rest of a response is not needed."""


class BandwidthLimit:
    """A bandwidth limit shared by all transfers of this process. 0 means no limit."""

    def __init__(self, bytes_per_second: float = 0.0) -> None:
        self._rate, self._free_at, self._lock = bytes_per_second, 0.0, threading.Lock()

    def spend(self, size: int, links: Links | None = None) -> None:
        """Waits until `size` more bytes are allowed, or `links` is ended."""
        if (wait := self.charge(size)) > 0:
            (links.wait if links is not None else time.sleep)(wait)

    def charge(self, size: int, most_seconds: float = math.inf) -> float:
        """Returns the seconds until `size` more bytes are allowed. Counts them unless that exceeds `most_seconds`."""
        if not self._rate:
            return 0.0
        with self._lock:
            now = time.monotonic()
            seconds = max(self._free_at - now, 0.0) + size / self._rate
            if seconds <= most_seconds:
                self._free_at = now + seconds
            return seconds


def fetch_tree(root: str, sources: Sequence[Address], links: Links | None = None) -> Tree:
    """The list of files with this root. Raises Unavailable."""
    return fetch_listing(root, sources, links or Links(), with_content=False).tree


def fetch_listing(root: str, sources: Sequence[Address], links: Links, *, with_content: bool) -> listing.TreeListing:
    """Raises Unavailable."""
    try:
        return listing.from_any(root, sources, links, with_content=with_content)
    except listing.NotListed as not_listed:
        failures = not_listed.failures
    said = [_failure_text(source, error) for source, error in failures]
    denials = [error for _, error in failures if isinstance(error, LinkRefused) and error.status in (401, 403)]
    if denials and len(denials) == len(sources):
        raise Denied(denials[0])
    raise Unavailable("; ".join(dict.fromkeys(said)) or f"no node that can be reached has the files {root[:12]}")


@dataclass(slots=True)
class _Batch:
    """The parts of one request."""

    parts: deque[int]  # not received yet
    late_at: float
    doubled: bool = False  # also requested from another node


class Download:
    """The missing parts of one tree."""

    def __init__(
        self,
        arrival: IncomingTree,
        *,
        links: Links | None = None,
        pace: BandwidthLimit | None = None,
        meter: RateMeter | None = None,
        done: Callable[[int], None] = lambda size: None,
        on_data: Callable[[], None] = lambda: None,
        turn: Callable[[bool], bool] = lambda is_idle: True,
        needs_stripes: Callable[[str], bool] = lambda node: False,
    ) -> None:
        """`done` gets the bytes received for new parts, from one thread at a time. Ending `links` cancels the download.
        `turn` gets whether no request is open, and returns whether the next one may be sent now. `on_data` is
        also called while a part is incomplete. `needs_stripes` is whether one connection to a node is too slow."""
        self._arrival, self._links, self._pace, self._done = arrival, links or Links(), pace or BandwidthLimit(), done
        self._turn = turn
        self._on_data = on_data
        self._needs_stripes = needs_stripes
        self._without_stripes: set[str] = set()  # the nodes that have rejected them
        self._meter = meter or RateMeter()
        self._reserve: Set[str] = frozenset()
        self._reserve_until = 0.0
        self._changed = threading.Condition()  # guards all that follows
        self._missing: set[int] = set()
        self._left: deque[int] = deque()  # missing parts that are not requested now
        self._asked: dict[Link, _Batch] = {}
        self._sources: deque[tuple[list[Address], bool]] = deque()  # a node's addresses, and whether the link is extra
        self._is_fast: dict[str, bool] = {}  # by node, until it fails. Only a fast one gets requests on extra links.
        self._said: list[str] = []
        self._failure: Exception | None = None

    def run(self, sources: Sequence[Address], *, but: Container[int] = (), reserve: Set[str] = frozenset()) -> None:
        """Downloads all `but` those parts. The nodes in `reserve` join when the others have failed, or have not
        finished in `LATE_SECONDS`. Raises Unavailable, Stopped, or OSError for the local disk."""
        self._reserve = reserve
        self._reserve_until = time.monotonic() + LATE_SECONDS
        by_node: dict[str, list[Address]] = {}
        for address in sorted(sources, key=lambda source: source.node in reserve):
            by_node.setdefault(address.node, []).append(address)
        while missing := [number for number in self._arrival.missing() if number not in but]:
            self._missing, self._left = set(missing), deque(missing)
            per_node = (
                STREAMS // min(len(by_node) or 1, STREAMS) if self._arrival.missing_bytes > MOST_BATCH_BYTES else 1
            )
            self._sources = deque((addresses, turn > 0) for turn in range(per_node) for addresses in by_node.values())
            self._is_fast = dict.fromkeys(by_node, False)
            if threads := min(len(self._sources), STREAMS):
                with ThreadPoolExecutor(threads, thread_name_prefix="fetch") as pool:
                    try:
                        for ended in as_completed([pool.submit(self._work) for _ in range(threads)]):
                            ended.result()
                    except BaseException:  # the other threads would continue, or wait for the failed one
                        self._finish(Stopped())
                        raise
            if self._failure is not None:
                raise self._failure
            if self._links.ended:
                raise Stopped
            if self._missing:
                raise Unavailable("; ".join(dict.fromkeys(self._said)) or "no node that can be reached has these files")

    def interrupt(self, error: Exception) -> None:
        """Makes `run` raise this error. Any thread may call it."""
        self._finish(error)

    def _work(self) -> None:
        """Downloads from one node until it fails, and then from the next."""
        buffer = memoryview(bytearray(min(self._arrival.tree.size, CHUNK_BYTES)))
        while True:
            with self._changed:
                if not self._sources or not self._missing:
                    return
                addresses, is_extra = self._sources.popleft()
            for address in addresses:
                problem = self._fetch_from(address, buffer, is_extra=is_extra)
                if not problem:
                    return
                with self._changed:
                    self._said.append(problem)
            if not is_extra:
                with self._changed:
                    self._is_fast.pop(addresses[0].node)

    def _fetch_from(self, source: Address, buffer: memoryview, *, is_extra: bool) -> str:
        """Fetches batches until nothing is missing. Returns the reason if it gives up on this source."""
        failures, size = 0, FIRST_BATCH_BYTES
        with self._links.to(replace(source, headers={**source.headers, SPARSE: "1"})) as link:
            while (batch := self._next(link, size, is_extra=is_extra)) is not None:
                began, before = time.monotonic(), len(batch.parts)
                try:
                    self._fetch_stripes(link, batch, buffer)
                    if batch.parts:
                        self._fetch(link, batch, buffer)
                    failures, taken = 0, time.monotonic() - began
                    size = min(max(int(size / max(taken, 0.001)), CHUNK_BYTES), 2 * size, MOST_BATCH_BYTES)
                    if not is_extra and size >= FAST_SHARE * MOST_BATCH_BYTES:
                        self._is_fast[source.node] = True
                except _Enough:
                    pass
                except (LinkBroken, LinkRefused, BadPart) as error:
                    failures = failures + 1 if len(batch.parts) == before else 1
                    self._give_back(link)
                    if failures == TRIES or (isinstance(error, LinkRefused) and error.status < 500):
                        return _failure_text(source, error)
                    with self._changed:
                        self._changed.wait_for(self._is_over, PAUSE_SECONDS * 2**failures)
                finally:
                    self._give_back(link)
        return ""

    def _is_over(self) -> bool:
        return not self._missing or self._links.ended

    def _next(self, link: Link, size: int, *, is_extra: bool) -> _Batch | None:
        """This link's next batch, or None when done. Waits while other links have all remaining parts."""
        with self._changed:
            while not self._is_over() and (is_fast := self._is_fast.get(link.address.node)) is not None:
                now = time.monotonic()
                late = [
                    request for to, request in self._asked.items() if not request.doubled and to.address != link.address
                ]
                first = min(late, key=lambda request: request.late_at, default=None)
                if not self._left and not self._asked:
                    return None
                is_due = (self._left or (first and first.late_at <= now)) and (is_fast or not is_extra)
                if not is_due or self._is_held_back(link.address.node, now) or not self._turn(not self._asked):
                    self._changed.wait(LOOK_SECONDS)
                    continue
                if self._left or first is None:
                    found = next(batches(self._arrival.parts, self._left, size=size, spans=BATCH_SPANS))
                    found = sorted({self._left.popleft() for _ in found})  # returned parts are queued out of order
                else:
                    first.doubled, found = True, [number for number in first.parts if number in self._missing]
                batch = self._asked[link] = _Batch(deque(found), now + LATE_SECONDS)
                return batch
            return None

    def _is_held_back(self, node: str, now: float) -> bool:
        return node in self._reserve and now < self._reserve_until and bool(self._is_fast.keys() - self._reserve)

    def _give_back(self, link: Link) -> None:
        """Makes the link's unreceived parts available to others."""
        with self._changed:
            batch = self._asked.pop(link, None)
            if batch is not None:
                if link.address.node in self._is_fast:
                    self._is_fast[link.address.node] &= not batch.parts and time.monotonic() < batch.late_at
                elsewhere = {number for request in self._asked.values() for number in request.parts}
                self._left.extend(n for n in batch.parts if n in self._missing and n not in elsewhere)
                for request in self._asked.values() if batch.parts else ():
                    request.doubled = False  # this link may have been the duplicate
                self._changed.notify_all()

    def _fetch(self, link: Link, batch: _Batch, buffer: memoryview) -> None:
        """Requests a batch, and removes its parts as they arrive."""
        arrival = self._arrival
        expected_bytes = sum(arrival.parts.lengths[number] for number in batch.parts)
        with link.get(self._path_of(batch.parts)) as response:
            body = PartsResponse(response, expected_bytes)
            with self._meter.receiving(link.address.node, body.measured_bytes) as count:
                while batch.parts:
                    numbers, size = _first_group(batch.parts, arrival.parts.lengths)
                    data_bytes = 0
                    for received in body.fill(buffer[:size], READ_BYTES):
                        data_bytes += received
                        count(received)
                        self._on_data()
                    self._write(link, batch, numbers, buffer[:size], data_bytes)

    def _fetch_stripes(self, link: Link, batch: _Batch, buffer: memoryview) -> None:
        """Like `_fetch`, for as long as the source needs stripes. A tunnel would put them all on one connection."""
        node = link.address.node
        if link.address.prefix or node in self._without_stripes or not self._needs_stripes(node):
            return
        lengths = self._arrival.parts.lengths
        expected_bytes = sum(lengths[number] for number in batch.parts)
        is_mostly_data = shows_rate(self._arrival.needed_bytes, self._arrival.missing_bytes)
        if expected_bytes < stripes.LEAST_BYTES or not is_mostly_data:
            return
        with self._meter.receiving(node, expected_bytes) as count:
            received: list[int] = []

            def on_bytes(size: int) -> None:
                received.append(size)
                count(size)
                self._on_data()

            while batch.parts and self._needs_stripes(node):
                numbers, size = _as_many_as_fit(batch.parts, lengths, len(buffer))
                try:
                    stripes.download(link, self._path_of(numbers), buffer[:size], on_bytes)
                except LinkRefused as error:
                    if error.status >= 500:
                        raise
                    self._without_stripes.add(node)
                    return
                self._write(link, batch, numbers, buffer[:size], sum(received))
                received.clear()

    def _path_of(self, numbers: Iterable[int]) -> str:
        return f"/trees/{self._arrival.tree.root}/parts?parts={ranges(numbers)}"

    def _write(self, link: Link, batch: _Batch, numbers: list[int], data: memoryview, data_bytes: int) -> None:
        """Verifies and stores the first parts of the batch, for which `data_bytes` were received."""
        arrival = self._arrival
        try:
            arrival.write_all(numbers, data)
        except BadPart:
            self._report_damage(link.address)
            self._came(batch, len(list(takewhile(lambda number: not arrival.is_missing(number), numbers))), data_bytes)
            raise
        except OSError as error:  # a local disk error, so no other node can help
            self._finish(error)
            raise _Enough from None
        self._came(batch, len(numbers), data_bytes)
        self._pace.spend(data_bytes, self._links)

    def _came(self, batch: _Batch, count: int, data_bytes: int) -> None:
        """The first `count` parts of the batch are here. Raises _Enough if other links have delivered the rest."""
        with self._changed:
            if new := self._missing.intersection([batch.parts.popleft() for _ in range(count)]):
                self._missing -= new
                self._done(min(sum(self._arrival.parts.lengths[number] for number in new), data_bytes))
            if not self._missing:
                self._finish()
            # A faster source delivers the same batch from the front, so a missing part is found soonest from the end.
            if batch.parts and self._missing.isdisjoint(reversed(batch.parts)):
                raise _Enough

    def _finish(self, failure: Exception | None = None) -> None:
        """Ends the other threads' requests."""
        with self._changed:
            self._failure = self._failure or failure
            if failure is not None:
                self._missing.clear()
            for link, batch in self._asked.items():
                if batch.parts:
                    link.end()
            self._changed.notify_all()

    def _report_damage(self, source: Address) -> None:
        """Asks the node to verify and repair its copy."""
        try:
            with self._links.to(source) as link:
                link.post(f"/trees/{self._arrival.tree.root}/verify")
        except (LinkBroken, LinkRefused):
            pass  # reported again with the next corrupt part


def _as_many_as_fit(numbers: Iterable[int], lengths: Sequence[int], room_bytes: int) -> tuple[list[int], int]:
    """The first parts, with their size. Each set of stripes costs a round trip, so it should be large."""
    fitting: list[int] = []
    size = 0
    for number in numbers:
        if size + lengths[number] > room_bytes:
            break
        fitting.append(number)
        size += lengths[number]
    return fitting, size


def _first_group(numbers: Iterable[int], lengths: Sequence[int]) -> tuple[list[int], int]:
    """The first part and the small ones that follow it, with their size. They fit in the buffer of one chunk."""
    group: list[int] = []
    size = 0
    for number in numbers:
        if group and (size >= GROUP_BYTES or lengths[number] >= GROUP_BYTES or len(group) == GROUP_PARTS):
            break
        group.append(number)
        size += lengths[number]
    return group, size


def _failure_text(source: Address, error: Exception) -> str:
    return str(error) if isinstance(error, LinkBroken) else f"{source.node}: {error}"
