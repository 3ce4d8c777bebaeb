"""The trees that are on their way to this node: one fetch for each, however many wait for it.

Decides how long nodes that have a tree may be away, and when nobody wants it any more. Belongs to the event loop; the
bytes come on threads of their own (`download`).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from coordination.http.link import Address, Links
from p2p.files.download import Download, Pace, Unavailable, fetch_tree
from p2p.filestore.store import Missing, Store
from p2p.tasks import cancel_all

log = logging.getLogger(__name__)

THREADS = 32  # so many trees come at the same time
AGAIN_SECONDS = 2.0
PATIENCE_SECONDS = 60.0  # nodes that have a tree may be away for so long before a fetch fails
UNWANTED_SECONDS = 30.0  # a fetch that nobody has waited for since then ends


class Fetch:
    """A tree that is on its way to this node."""

    task: asyncio.Task[None]

    def __init__(self, root: str) -> None:
        self.root, self.links = root, Links()
        self.hints: dict[str, None] = {}  # nodes that may have it
        self.left = self.took = 0  # bytes that are to come, and that have come
        self.waiting = 0  # callers

    def count(self, size: int) -> None:
        self.left, self.took = self.left - size, self.took + size


class Fetches:
    """`sources` says where a tree may be had. `make_room` raises OSError if there is none for so many bytes, on a
    thread. `on_arrival` is called when a tree has come."""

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
        # Not the threads that serve other nodes: two that fetch from each other would wait for ever.
        self._threads = ThreadPoolExecutor(THREADS, thread_name_prefix="files-come")
        self._under_way: dict[str, Fetch] = {}
        self._bytes = 0  # of the fetches that are over

    async def stop(self) -> None:
        await cancel_all([fetch.task for fetch in self._under_way.values()])
        await asyncio.to_thread(self._threads.shutdown, cancel_futures=True)

    @property
    def left(self) -> dict[str, int]:
        """The bytes that are still to come, by root."""
        return {root: fetch.left for root, fetch in self._under_way.items()}

    @property
    def bytes_fetched(self) -> int:
        return self._bytes + sum(fetch.took for fetch in self._under_way.values())

    def begin(self, root: str, hints: Collection[str]) -> Fetch:
        """The fetch of this tree, which may be under way already."""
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
            task.exception()  # perhaps nobody waits for it any more

    def _forget(self, fetch: Fetch) -> None:
        if self._under_way.get(fetch.root) is fetch:
            del self._under_way[fetch.root]
            self._bytes += fetch.took

    async def wait(self, fetch: Fetch) -> None:
        """Returns when the tree is here. Raises Unavailable and OSError. If all who wait are cancelled, the fetch is
        given up a little later: another node that wants a copy to be made asks again at once."""
        fetch.waiting += 1
        try:
            await asyncio.shield(fetch.task)
        finally:
            fetch.waiting -= 1
            if not fetch.waiting and not fetch.task.done():
                asyncio.get_running_loop().call_later(UNWANTED_SECONDS, self._end_unwanted, fetch)

    def _end_unwanted(self, fetch: Fetch) -> None:
        if not fetch.waiting:
            self._forget(fetch)  # whoever wants it from now on begins anew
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
                    log.info("files %s are asked for again: %s", fetch.root[:12], error)
                await asyncio.sleep(AGAIN_SECONDS)
        finally:
            fetch.links.end()  # the thread may still be at work

    def _download(self, fetch: Fetch, sources: Sequence[Address]) -> None:
        begun = self._store.arriving(fetch.root)
        arrival = self._store.receive(begun.tree if begun is not None else fetch_tree(fetch.root, sources, fetch.links))
        self._make_room(arrival.missing_bytes)
        while True:
            fetch.left = arrival.missing_bytes
            Download(arrival, links=fetch.links, pace=self._pace, done=fetch.count).run(sources)
            with suppress(Missing):
                arrival.finish()
                return
