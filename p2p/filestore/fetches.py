"""Tracks the trees that this node is downloading, with one shared fetch per tree.

Runs on the event loop, while `download` transfers the bytes on separate threads.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from coordination.http.link import Address, Links
from p2p.filestore.store import Missing, Store
from p2p.system.tasks import cancel_all
from p2p.transfer.download import Download, Pace, Unavailable, fetch_tree

log = logging.getLogger(__name__)

THREADS = 32  # concurrent downloads
AGAIN_SECONDS = 2.0
PATIENCE_SECONDS = 60.0  # a fetch fails after this long without progress
UNWANTED_SECONDS = 30.0  # a fetch without waiters is cancelled after this long


class Fetch:
    task: asyncio.Task[None]

    def __init__(self, root: str) -> None:
        self.root, self.links = root, Links()
        self.hints: dict[str, None] = {}  # nodes that may have it
        self.left = self.took = 0  # bytes remaining, and bytes received
        self.waiting = 0  # callers

    def count(self, size: int) -> None:
        self.left, self.took = self.left - size, self.took + size


class Fetches:
    """`sources` lists where to get a tree. `make_room` runs on a thread, and raises OSError if space is short."""

    def __init__(
        self,
        store: Store,
        pace: Pace,
        *,
        sources: Callable[[Fetch], Awaitable[Sequence[Address]]],
        make_room: Callable[[int], None],
        on_arrival: Callable[[], None],
    ) -> None:
        self._store, self._pace, self._sources = store, pace, sources
        self._make_room, self._on_arrival = make_room, on_arrival
        # Separate from the threads that serve other nodes, or two nodes fetching from each other could deadlock.
        self._threads = ThreadPoolExecutor(THREADS, thread_name_prefix="files-come")
        self._under_way: dict[str, Fetch] = {}
        self._bytes = 0  # of finished fetches

    async def stop(self) -> None:
        await cancel_all([fetch.task for fetch in self._under_way.values()])
        await asyncio.to_thread(self._threads.shutdown, cancel_futures=True)

    @property
    def left(self) -> dict[str, int]:
        """The remaining bytes, by root."""
        return {root: fetch.left for root, fetch in self._under_way.items()}

    @property
    def bytes_fetched(self) -> int:
        return self._bytes + sum(fetch.took for fetch in self._under_way.values())

    def begin(self, root: str, hints: Collection[str]) -> Fetch:
        """Starts the fetch of this tree, or returns the running one."""
        fetch = self._under_way.get(root)
        if fetch is None:
            fetch = self._under_way[root] = Fetch(root)
            fetch.task = asyncio.create_task(self._fetch(fetch), name=f"files-{root[:12]}")
            fetch.task.add_done_callback(lambda task: self._ended(fetch, task))
        fetch.hints.update(dict.fromkeys(hints))
        return fetch

    def _ended(self, fetch: Fetch, task: asyncio.Task[None]) -> None:
        self._forget(fetch)
        if not task.cancelled():
            task.exception()  # there may be no waiter left

    def _forget(self, fetch: Fetch) -> None:
        if self._under_way.get(fetch.root) is fetch:
            del self._under_way[fetch.root]
            self._bytes += fetch.took

    async def wait(self, fetch: Fetch) -> None:
        """Waits for the tree. Raises Unavailable or OSError. The fetch briefly outlives its last waiter."""
        fetch.waiting += 1
        try:
            await asyncio.shield(fetch.task)
        finally:
            fetch.waiting -= 1
            if not fetch.waiting and not fetch.task.done():
                asyncio.get_running_loop().call_later(UNWANTED_SECONDS, self._end_unwanted, fetch)

    def end_unwanted(self, root: str) -> None:
        """Cancels the fetch of this tree now, unless a caller waits for it."""
        if (fetch := self._under_way.get(root)) is not None:
            self._end_unwanted(fetch)

    def _end_unwanted(self, fetch: Fetch) -> None:
        if not fetch.waiting:
            self._forget(fetch)  # later callers start a new fetch
            fetch.task.cancel()

    async def _fetch(self, fetch: Fetch) -> None:
        loop = asyncio.get_running_loop()
        until = loop.time() + PATIENCE_SECONDS
        try:
            while True:
                sources, took = await self._sources(fetch), fetch.took
                try:
                    await loop.run_in_executor(self._threads, self._download, fetch, sources)
                    self._on_arrival()
                    return
                except Unavailable as error:
                    if fetch.took > took:
                        until = loop.time() + PATIENCE_SECONDS
                    elif loop.time() >= until:
                        raise
                    log.info("files %s: retrying the download: %s", fetch.root[:12], error)
                await asyncio.sleep(AGAIN_SECONDS)
        finally:
            fetch.links.end()  # the thread may still be running

    def _download(self, fetch: Fetch, sources: Sequence[Address]) -> None:
        begun = self._store.arriving(fetch.root)
        arrival = self._store.receive(begun.tree if begun is not None else fetch_tree(fetch.root, sources, fetch.links))
        touched_at = arrival.touched_at
        try:
            self._make_room(arrival.missing_bytes)
        except OSError:
            if begun is None:
                self._store.withdraw(arrival, untouched_since=touched_at)
            raise
        while True:
            fetch.left = arrival.missing_bytes
            Download(arrival, links=fetch.links, pace=self._pace, done=fetch.count).run(sources)
            with suppress(Missing):
                arrival.finish()
                break
        self._store.restore()
