"""Tracks the trees that this node is downloading, with one shared fetch per tree.

Runs on the event loop, while `download` transfers the bytes on separate threads.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import threading
import time
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial

from coordination.http.link import Address, Links
from coordination.leader.files.holders import ARCHIVE
from p2p.cluster.network import Network
from p2p.filestore.fetching import local_parts, slowness
from p2p.filestore.fetching.priorities import Priority
from p2p.filestore.freeing.cleaner import COMING_SECONDS
from p2p.filestore.storing.store import BadPart, IncomingTree, Missing, Store
from p2p.system import disk_space
from p2p.system.tasks import cancel_all
from p2p.transfer.content import CHUNK_BYTES
from p2p.transfer.download import LOOK_SECONDS, BandwidthLimit, Download, Unavailable, fetch_listing
from p2p.transfer.incoming import STEP_BYTES
from p2p.transfer.listing import TreeListing
from p2p.transfer.rates import RateMeter

log = logging.getLogger(__name__)

THREADS = 32  # concurrent downloads of each priority
AGAIN_SECONDS = 2.0
PATIENCE_SECONDS = 60.0  # a fetch fails after this long without progress
ACTIVE_SECONDS = 5.0  # a fetch without data for this long pauses no repair
NEARER_SECONDS = 2.0  # how often a download from far nodes looks for a new holder
TURN_SECONDS = 15.0  # the paused repairs get one request this often


class _Waited(Exception):
    """The fetch has given way to one with the same files, and starts again."""


class _NeedsHolders(Exception):
    """The fetch starts again with all holders, because it is large or there is a nearer one."""


class TreeFetch:
    task: asyncio.Task[None]
    arrival: IncomingTree | None = None
    download: Download | None = None

    def __init__(self, root: str) -> None:
        self.root, self.links = root, Links()
        self.hints: dict[str, None] = {}  # nodes that may have it
        self.relies_on_hints = False  # instead of asking the leader, which may be far away
        self.preferred: set[str] = set()  # the sources that its download has started with
        self.took, self.moved_at = 0, 0.0  # bytes received, and when the last ones came
        self.objects: set[str] = set()  # the large ones that it lacked when its last try began
        self.waiting = 0  # callers
        self.wishes: list[Priority] = []  # of the callers, and of those that are about to poll again

    @property
    def left(self) -> int:
        return self.arrival.needed_bytes if self.arrival is not None else 0

    @property
    def priority(self) -> Priority:
        return max(self.wishes, default=Priority.REPAIR)

    def count(self, size: int) -> None:
        self.took += size

    def note_data(self) -> None:
        self.moved_at = time.monotonic()


class Fetches:
    """`sources` lists where to get a tree. `make_room` runs on a thread, and raises OSError if space is short.
    `holders` asks the leader for the nodes that have a root."""

    def __init__(
        self,
        store: Store,
        pace: BandwidthLimit,
        *,
        sources: Callable[[TreeFetch], Awaitable[Sequence[Address]]],
        make_room: Callable[[int], None],
        on_arrival: Callable[[], None],
        network: Network | None = None,
        holders: Callable[[str], Awaitable[Sequence[str] | None]] | None = None,
    ) -> None:
        self._holders = holders
        self._network = network or Network("")
        self.meter = RateMeter(self._observe)
        self._store, self._pace, self._sources = store, pace, sources
        self._make_room, self._on_arrival = make_room, on_arrival
        # Separate from the threads that serve other nodes, or two nodes fetching from each other could deadlock.
        self._threads = {
            priority: ThreadPoolExecutor(THREADS, thread_name_prefix="files-come") for priority in Priority
        }
        self._turn_at = time.monotonic()  # of the last request for a large repair
        self._receiving: set[TreeFetch] = set()  # also cancelled ones, until their thread ends
        self._starting = threading.Lock()
        self._under_way: dict[str, TreeFetch] = {}
        self._bytes = 0  # of finished fetches

    def _observe(self, source: str, size_bytes: int, seconds: float) -> None:
        self._network.observe_transfer(source, self._network.me, size_bytes, seconds)

    async def stop(self) -> None:
        await cancel_all([fetch.task for fetch in self._under_way.values()])
        for pool in self._threads.values():
            await asyncio.to_thread(pool.shutdown, cancel_futures=True)

    @property
    def left(self) -> dict[str, int]:
        """The remaining bytes, by root."""
        return {root: fetch.left for root, fetch in self._under_way.items()}

    @property
    def bytes_fetched(self) -> int:
        return self._bytes + sum(fetch.took for fetch in self._under_way.values())

    def count_pushed(self, size_bytes: int) -> None:
        """Counts files that have arrived in a bundle, without a fetch."""
        self._bytes += size_bytes

    def begin(self, root: str, hints: Collection[str]) -> TreeFetch:
        """Starts the fetch of this tree, or returns the running one."""
        fetch = self._under_way.get(root)
        if fetch is None:
            fetch = self._under_way[root] = TreeFetch(root)
            fetch.relies_on_hints = bool(hints)
            fetch.task = asyncio.create_task(self._fetch(fetch), name=f"files-{root[:12]}")
            fetch.task.add_done_callback(lambda task: self._ended(fetch, task))
        fetch.hints.update(dict.fromkeys(hints))
        return fetch

    def _ended(self, fetch: TreeFetch, task: asyncio.Task[None]) -> None:
        self._forget(fetch)
        error = None if task.cancelled() else task.exception()  # there may be no waiter left
        if isinstance(error, OSError) and error.errno == errno.EDQUOT:
            disk_space.suspect_quota()

    def _forget(self, fetch: TreeFetch) -> None:
        if self._under_way.get(fetch.root) is fetch:
            del self._under_way[fetch.root]
            self._bytes += fetch.took

    async def wait(self, fetch: TreeFetch, priority: Priority = Priority.NORMAL) -> None:
        """Waits for the tree. Raises Unavailable or OSError."""
        with self.wanted(fetch, priority):
            await asyncio.shield(fetch.task)

    @contextmanager
    def wanted(self, fetch: TreeFetch, priority: Priority, *, linger_seconds: float = 0.0) -> Iterator[None]:
        """Keeps the fetch running with at least this priority, until `linger_seconds` after the block."""

        def withdraw() -> None:
            fetch.wishes.remove(priority)
            if not fetch.wishes:
                self._end_unwanted(fetch)

        fetch.waiting += 1
        fetch.wishes.append(priority)
        try:
            yield
        finally:
            fetch.waiting -= 1
            if not fetch.task.done():
                asyncio.get_running_loop().call_later(linger_seconds, withdraw)

    def end_unwanted(self, root: str) -> None:
        """Cancels the fetch of this tree now, unless a caller waits for it."""
        if (fetch := self._under_way.get(root)) is not None:
            self._end_unwanted(fetch)

    def _end_unwanted(self, fetch: TreeFetch) -> None:
        if not fetch.waiting:
            self._forget(fetch)  # later callers start a new fetch
            fetch.task.cancel()

    async def _fetch(self, fetch: TreeFetch) -> None:
        loop = asyncio.get_running_loop()
        until = loop.time() + PATIENCE_SECONDS
        looking = asyncio.create_task(self._look_for_nearer(fetch), name=f"nearer-{fetch.root[:12]}")
        try:
            while True:
                sources, took = await self._sources(fetch), fetch.took
                try:
                    await loop.run_in_executor(self._threads[fetch.priority], self._download, fetch, sources, loop)
                    return
                except _Waited:
                    until = loop.time() + PATIENCE_SECONDS
                    continue
                except _NeedsHolders:
                    fetch.relies_on_hints = False
                    continue
                except Unavailable as error:
                    if self._store.has(fetch.root):  # it was uploaded or restored meanwhile
                        return
                    if fetch.relies_on_hints:
                        fetch.relies_on_hints = False
                        continue
                    if fetch.took > took:
                        until = loop.time() + PATIENCE_SECONDS
                    elif loop.time() >= until:
                        raise
                    log.info("files %s: retrying the download: %s", fetch.root[:12], error)
                await asyncio.sleep(AGAIN_SECONDS)
        finally:
            fetch.links.end()  # the thread may still be running
            looking.cancel()

    async def _look_for_nearer(self, fetch: TreeFetch) -> None:
        """The nodes of a site often fetch a tree at the same time. The first to finish can serve the others."""
        while self._holders is not None:
            await asyncio.sleep(NEARER_SECONDS)
            if fetch.download is None or not all(map(self._network.is_far, fetch.preferred)):
                continue
            holders = set(await self._holders(fetch.root) or ()) - {self._network.me, ARCHIVE}
            nearer = {node for node in holders if not self._network.is_far(node)}
            if nearer:
                fetch.hints.update(dict.fromkeys(nearer))
                fetch.download.interrupt(_NeedsHolders())
                return

    def _download(self, fetch: TreeFetch, sources: Sequence[Address], loop: asyncio.AbstractEventLoop) -> None:
        begun = self._store.arriving(fetch.root)
        listing = _listing(fetch, sources, begun)
        arrival = self._store.receive(listing.tree)
        arrival.data_bytes = listing.data_bytes
        fetch.arrival, fetch.objects = arrival, local_parts.large_missing(arrival)
        try:
            self._start(fetch, arrival)
            touched_at, receiving = arrival.touched_at, {other.root for other in self._receiving.copy()}
            try:
                local_parts.admit(self._store, arrival, self._make_room, self._under_way.copy().keys() - receiving)
            except OSError:
                if begun is None:
                    self._store.withdraw(arrival, untouched_since=touched_at)
                raise
            if fetch.relies_on_hints and arrival.missing_bytes > CHUNK_BYTES:
                raise _NeedsHolders
            self._write_whole(fetch, arrival, listing.content)
            turn, later = partial(self._turn, fetch, arrival), local_parts.repeated(arrival)
            while True:
                local_parts.fill(self._store, arrival, lambda: fetch.links.ended)
                download = Download(
                    arrival,
                    links=fetch.links,
                    pace=self._pace,
                    meter=self.meter,
                    done=fetch.count,
                    on_data=fetch.note_data,
                    turn=turn,
                    needs_stripes=partial(slowness.needs_stripes, self._network),
                )
                reserve = self._reserve(fetch, sources)
                fetch.preferred = {source.node for source in sources} - reserve
                fetch.download = download
                download.run(sources, but=later, reserve=reserve)
                later = set()
                with suppress(Missing):
                    arrival.finish()
                    break
        finally:
            if fetch.links.ended and fetch.root not in self._under_way:  # others may have its files and its space now
                arrival.written_at, arrival.touched_at = 0.0, time.time() - COMING_SECONDS
            self._receiving.discard(fetch)
        self._store.restore([arrival.tree])
        loop.call_soon_threadsafe(self._on_arrival)  # also if the fetch was cancelled too late

    def _write_whole(self, fetch: TreeFetch, arrival: IncomingTree, content: bytes) -> None:
        missing_bytes = arrival.missing_bytes
        if content and missing_bytes:
            with suppress(BadPart):  # the download requests that part again, and reports the damage
                arrival.write_all(range(len(arrival.parts)), content)
            fetch.count(missing_bytes - arrival.missing_bytes)
            self._pace.spend(len(content), fetch.links)

    def _reserve(self, fetch: TreeFetch, sources: Sequence[Address]) -> set[str]:
        """The sources that would only delay a short download. This node's own address stands for the archive."""
        nodes = {source.node for source in sources}
        likely = nodes.intersection(fetch.hints.copy()) if fetch.relies_on_hints else nodes - {self._network.me}
        ranks = slowness.of_sources(self._network, likely, fetch.left)
        best = min(ranks.values(), default=None)
        return nodes - {node for node in likely if ranks[node] == best}

    def _start(self, fetch: TreeFetch, arrival: IncomingTree) -> None:
        """Lets only one fetch at a time receive the same files, so that they are sent and stored once."""
        with self._starting:
            if not _overlaps(fetch, self._ahead_of(fetch)):
                self._receiving.add(fetch)
                return
        while not fetch.links.ended and _overlaps(fetch, self._ahead_of(fetch)):
            arrival.written_at, arrival.touched_at = 0.0, time.time()  # it keeps its parts, but reserves no space
            fetch.links.wait(LOOK_SECONDS)
        raise _Waited

    def _ahead_of(self, fetch: TreeFetch) -> list[TreeFetch]:
        return [*self._receiving.copy(), *self._above(fetch)]

    def _above(self, fetch: TreeFetch) -> list[TreeFetch]:
        return [other for other in self._under_way.copy().values() if other.priority > fetch.priority and other.left]

    def _turn(self, fetch: TreeFetch, arrival: IncomingTree, is_idle: bool) -> bool:
        """Pauses a repair between its requests, which wastes no bytes, while a normal fetch receives data."""
        now, above = time.monotonic(), self._above(fetch)
        if _overlaps(fetch, above):
            if is_idle:
                raise _Waited
            return False
        if fetch.priority is Priority.REPAIR and fetch.left > CHUNK_BYTES:
            if now - self._turn_at < TURN_SECONDS and any(now - other.moved_at < ACTIVE_SECONDS for other in above):
                arrival.touched_at = arrival.written_at = time.time()  # it keeps its parts and its space
                return False
            self._turn_at = now
        fetch.moved_at = fetch.moved_at or now  # repairs would delay its first part
        return True


def _listing(fetch: TreeFetch, sources: Sequence[Address], begun: IncomingTree | None) -> TreeListing:
    """An arrival that has begun needs no request, unless the holes of its large files are not known."""
    if begun is None:
        return fetch_listing(fetch.root, sources, fetch.links, with_content=True)
    if begun.data_bytes is not None:
        return TreeListing(begun.tree, hole_bytes=max(begun.tree.size - begun.data_bytes, 0))
    if begun.missing_bytes > STEP_BYTES:
        with suppress(Unavailable):  # this node may have the missing parts in other trees
            return fetch_listing(fetch.root, sources, fetch.links, with_content=False)
    return TreeListing(begun.tree)


def _overlaps(fetch: TreeFetch, others: Sequence[TreeFetch]) -> bool:
    """Whether one of the others lacks enough of the same files to be worth a wait."""
    sizes = fetch.arrival.sizes if fetch.arrival is not None else {}
    return any(sum(sizes[id] for id in fetch.objects & other.objects) >= CHUNK_BYTES for other in others)
