"""Trees that are slow to make, such as environments and downloads, by a key that says what they were made from.

`cache_entries` records the entries, and the store keeps their trees until `cache_limits` evicts them. For a shared key
the leader lets one node make the entry (`coordination.leader.files.cached_trees`), and the others copy its tree.

A node whose own attempt to make an entry fails waits for any other node that wants the key and has not failed. The
calls to the leader need the cluster token, so jobs and members cannot add an entry.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import asynccontextmanager
from typing import NamedTuple, TypeVar
from weakref import WeakValueDictionary

from coordination.errors import OutcomeUnknown, Refused
from coordination.leader.files.cached_trees import DONE, FAILED, MAKES, WANTS, CacheOffer, CacheRequest, CacheTurn
from p2p.filestore.freeing.cleaner import size_text
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.storing.cache_entries import CacheEntry
from p2p.system.tasks import cancel_all, run_periodically
from p2p.transfer.download import Unavailable

log = logging.getLogger(__name__)

MAX_NOTE_BYTES = 32 << 10
POLL_SECONDS = 0.2  # while another node makes an entry
RENEW_SECONDS = 1.0  # while this node does; much less than `cached_trees.TURN_MS`
LEADERLESS_SECONDS = 30.0  # without a leader for this long, a node makes the entry although another may be making it
SPARE_SECONDS = 600.0  # that a second copy waits for the node that is still storing the entry
STALLED_SECONDS = 3.0  # a copy without progress is given up after this long, if none of its sources is alive


class Cached(NamedTuple):
    root: str
    note: bytes = b""  # for `WantedTree.accept`; at most MAX_NOTE_BYTES


_Entry = TypeVar("_Entry", Cached, CacheOffer)


class WantedTree(NamedTuple):
    key: str  # a digest; one key may have several entries
    label: str  # for people, such as "environment requirements.txt"
    shared: bool  # whether the nodes take it from each other
    accept: Callable[[Cached], bool] = lambda cached: True  # may block
    tag: str = ""  # see `coordination.jobs.lane`
    on_wait: Callable[[str], None] = lambda what: None  # such as "waiting for node n2 to prepare its setup"
    replaces: bool = False  # whether the entry replaces the other entries of its key on this node

    @property
    def waits_here(self) -> str:
        return f"waiting for another job on this node to prepare its {self.label}"


class TreeCache:
    """Use on the event loop."""

    def __init__(self, files: NodeFiles) -> None:
        self._files, self._entries = files, files.store.cached
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._doing: dict[str, str] = {}  # by key: what the call that has the turn waits for
        self._waiting: dict[str, list[WantedTree]] = {}  # by key: the calls that wait for their turn
        self.in_use = self._entries.in_use  # each returns roots that must stay; may block

    def entries(self, key: str) -> list[Cached]:
        """The entries of a key whose trees are in this node's store, most recently used first."""
        found = self._entries.of_key(key)
        return [Cached(entry.root, entry.note) for entry in found if self._files.store.has(entry.root)]

    async def get(self, wanted: WantedTree, make: Callable[[], Awaitable[Cached]]) -> Cached:
        """Returns an accepted entry whose tree is in this node's store. If there is none, `make` adds one. Calls for
        the same key take turns, and `make` runs in the caller's task. Raises what `make` raises, and OSError if there
        is no space for another node's tree.

        The entry cannot be evicted before the caller's next ``await``. From then on, `in_use` must return its root.
        """
        self._entries.hold(wanted.key)
        try:
            if (cached := await self._local(wanted)) is not None:
                return cached
            async with self._turn(wanted):
                if (cached := await self._local(wanted)) is not None:
                    return cached
                if wanted.shared:
                    return await self._from_cluster(wanted, make)
                return await self._record(wanted, await make())
        finally:
            asyncio.get_running_loop().call_soon(self._entries.release, wanted.key)

    async def copy(
        self, wanted: WantedTree, bring: Callable[[str], Awaitable[None]], *, if_single: bool
    ) -> Cached | None:
        """Like `get`, but makes no entry. `bring` downloads a tree. With `if_single`, an entry that several nodes have
        is not copied, and one that another node is making is waited for."""
        if if_single:
            await self._wait_for_maker(wanted)
        async with self._turn(wanted):
            if (cached := await self._local(wanted)) is not None:
                return cached
            offer = await self._first_accepted(wanted, (await self._look(wanted)).offers)
            if offer is None or (if_single and len(offer.nodes) > 1):
                return None
            self._announce(wanted, f"copying its {wanted.label} from another node")
            await bring(offer.root)
            return await self._record(wanted, Cached(offer.root, offer.note))

    async def _wait_for_maker(self, wanted: WantedTree) -> None:
        deadline = time.monotonic() + SPARE_SECONDS
        while time.monotonic() < deadline:
            async with self._turn(wanted):
                if (await self._look(wanted)).maker in ("", self._files.node):
                    return
            await asyncio.sleep(POLL_SECONDS)

    async def _look(self, wanted: WantedTree) -> CacheTurn:
        """Asks the leader about a key without keeping its turn."""
        try:
            return await self._ask(wanted, WANTS) or CacheTurn()
        finally:
            await self._ask(wanted, DONE)

    async def add(self, wanted: WantedTree, cached: Cached) -> None:
        """Adds an entry for a tree that is in this node's store."""
        await self._record(wanted, cached)

    async def _local(self, wanted: WantedTree) -> Cached | None:
        cached = await self._first_accepted(wanted, self.entries(wanted.key))
        return await self._record(wanted, cached) if cached is not None else None

    async def _first_accepted(self, wanted: WantedTree, entries: Sequence[_Entry]) -> _Entry | None:
        for entry in entries:
            if await self._files.run(wanted.accept, Cached(entry.root, entry.note)):
                return entry
        return None

    @asynccontextmanager
    async def _turn(self, wanted: WantedTree) -> AsyncIterator[None]:
        key = wanted.key
        turn, waiting = self._turns.setdefault(key, asyncio.Lock()), self._waiting.setdefault(key, [])
        waiting.append(wanted)
        try:
            if turn.locked():
                wanted.on_wait(self._doing.get(key, wanted.waits_here))
            await turn.acquire()
        finally:
            waiting.remove(wanted)
            if not waiting:
                del self._waiting[key]
        try:
            yield
        finally:
            self._doing.pop(key, None)
            turn.release()

    def _announce(self, wanted: WantedTree, what: str) -> None:
        """Tells all callers of this key what they wait for."""
        if self._doing.get(wanted.key, wanted.waits_here) != what:
            self._doing[wanted.key] = what
            for waiter in self._waiting.get(wanted.key, ()):
                waiter.on_wait(what)
            if what != wanted.waits_here:
                wanted.on_wait(what)

    async def _record(self, wanted: WantedTree, cached: Cached) -> Cached:
        assert len(cached.note) <= MAX_NOTE_BYTES, "the caller limits its notes"
        changes = self._entries.changes
        await self._files.run(self._write, wanted, cached)
        if self._entries.changes != changes:
            self._files.on_change()
            self._files.on_cached()
        return cached

    def _write(self, wanted: WantedTree, cached: Cached) -> None:
        tags = (wanted.tag,) if wanted.tag else ()
        self._entries.use(CacheEntry(wanted.key, cached.root, cached.note, wanted.label, wanted.shared, tags))
        self._files.store.touch(cached.root)
        for entry in self._entries.of_key(wanted.key) if wanted.replaces else ():
            if (entry.root, entry.note) != cached:
                self._entries.remove(entry)

    # -- shared entries ------------------------------------------------------------------------------------------------

    async def _from_cluster(self, wanted: WantedTree, make: Callable[[], Awaitable[Cached]]) -> Cached:
        try:
            cached = await self._from_others(wanted, WANTS)
            if cached is None:
                try:
                    cached = await self._make(wanted, make)
                except Exception:
                    if (cached := await self._from_others(wanted, FAILED)) is None:
                        raise
            await self._record(wanted, cached)
            await self._files.cache_reports.send()  # before the next node gets its turn
            return cached
        finally:
            await self._ask(wanted, DONE)

    async def _from_others(self, wanted: WantedTree, state: str) -> Cached | None:
        """Waits for another node's entry, and fetches its tree. Returns None if there is no node to wait for."""
        rejected, heard_at = set[str](), time.monotonic()
        while True:
            if (turn := await self._ask(wanted, state, rejected)) is None:
                if time.monotonic() - heard_at >= LEADERLESS_SECONDS:
                    return None
                await asyncio.sleep(POLL_SECONDS)
                continue
            for offer in turn.offers:
                cached = Cached(offer.root, offer.note)
                if await self._files.run(wanted.accept, cached) and await self._fetch(wanted, offer):
                    return cached
                rejected.add(offer.id)
            if not turn.offers:
                if turn.maker in ("", self._files.node):
                    return None
                self._announce(wanted, f"waiting for node {turn.maker} to prepare its {wanted.label}")
                await asyncio.sleep(POLL_SECONDS)
            heard_at = time.monotonic()

    async def _fetch(self, wanted: WantedTree, offer: CacheOffer) -> bool:
        if self._files.store.has(offer.root):
            return True
        if not self._files.addresses(offer.nodes):
            return False
        self._announce(wanted, f"copying its {wanted.label} from node {offer.nodes[0]}, which has it ready")
        copying = asyncio.create_task(self._files.ensure(offer.root, hints=offer.nodes), name="cache-copy")
        try:
            await self._watch(wanted, offer, copying)
        except Unavailable as error:
            log.warning("%s cannot be copied from another node: %s", wanted.label, error)
            await cancel_all([copying])
            self._files.fetches.end_unwanted(offer.root)
            return False
        finally:
            await cancel_all([copying])
        return True

    async def _watch(self, wanted: WantedTree, offer: CacheOffer, copying: asyncio.Task[None]) -> None:
        """A download waits a minute for its sources to return, which is too long for what can be made again."""
        left, moved_at = 0, time.monotonic()
        while not (await asyncio.wait([copying], timeout=POLL_SECONDS))[0]:
            before, left = left, self._files.fetches.left.get(offer.root, 0)
            if left != before:
                moved_at = time.monotonic() if left else math.inf
                progress = f"{size_text(left)} left" if left else "writing it to the disk"
                self._announce(wanted, f"copying its {wanted.label} from node {offer.nodes[0]}, {progress}")
            elif time.monotonic() - moved_at >= STALLED_SECONDS and set(offer.nodes).isdisjoint(self._files.others()):
                raise Unavailable(f"node {offer.nodes[0]} does not respond")
        copying.result()

    async def _make(self, wanted: WantedTree, make: Callable[[], Awaitable[Cached]]) -> Cached:
        async def renew() -> None:
            await self._ask(wanted, MAKES)

        async def keep_turn() -> None:
            await run_periodically(renew, RENEW_SECONDS, wait_first=True)

        self._announce(wanted, wanted.waits_here)
        renewing = asyncio.create_task(keep_turn(), name=f"cache-{wanted.key[:12]}")
        self._files.cache_reports.making.add(wanted.key)
        try:
            return await make()
        finally:
            self._files.cache_reports.making.discard(wanted.key)
            await cancel_all([renewing])

    async def _ask(self, wanted: WantedTree, state: str, rejected: Collection[str] = ()) -> CacheTurn | None:
        """None if no leader responds."""
        try:
            return await self._files.leader.cache_turn(
                CacheRequest(self._files.node, wanted.key, state, tuple(rejected))
            )
        except (Refused, OutcomeUnknown):
            return None
