"""Downloads trees from other nodes and asks them to take copies. Runs on the event loop.

`fetches` tracks the downloads, and `p2p.loops.file_report` reports this node's trees to the leader.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
import time
from collections.abc import AsyncIterator, Callable, Collection, Container, Coroutine, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any, TypeVar
from urllib.parse import urlencode

from config.settings import FileSettings
from coordination.errors import OutcomeUnknown, Refused
from coordination.http.link import Address, LinkBroken, LinkRefused, Links
from coordination.leader.files.holders import ARCHIVE
from coordination.leader.files.lost import Absence
from coordination.leader.term.leases import AttemptId
from coordination.scheduling.copies import CopyNeed, Gap
from coordination.space.amounts import StoreSpace
from p2p.cluster.cluster import Cluster
from p2p.filestore.backup.archive import BackupArchive
from p2p.filestore.copying import bundles
from p2p.filestore.copying.awaited import AwaitedTree, Senders, TreeCopies
from p2p.filestore.copying.bulk_copies import BundleFetches
from p2p.filestore.copying.completions import CompletionCopies
from p2p.filestore.copying.outgoing_copies import OutgoingCopies
from p2p.filestore.copying.pushes import Pushes
from p2p.filestore.copying.targets import CopyTargets
from p2p.filestore.fetching import local_parts, slowness
from p2p.filestore.fetching.fetches import Fetches, TreeFetch
from p2p.filestore.fetching.priorities import Priority
from p2p.filestore.freeing.job_use import NO_JOBS, JobUse
from p2p.filestore.freeing.old_trees import OldTrees
from p2p.filestore.freeing.package_caches import PackageCaches
from p2p.filestore.freeing.space import FileSpace
from p2p.filestore.leader_files import LeaderFiles
from p2p.filestore.peer_addresses import PeerAddresses
from p2p.filestore.presence import PresenceCheck
from p2p.filestore.reporting.cache_reports import CacheReports
from p2p.filestore.reporting.report_schedule import ReportSchedule
from p2p.filestore.storing.additions import Additions
from p2p.filestore.storing.store import IncomingTree, Missing, Store
from p2p.filestore.untrusted.depositor import Depositor
from p2p.filestore.untrusted.deposits import Deposits
from p2p.filestore.untrusted.readers import Readers
from p2p.system.batched_threads import BatchedThreads
from p2p.system.tasks import cancel_all, spawn, wait_unless
from p2p.transfer.download import BandwidthLimit, Unavailable, fetch_listing, fetch_tree
from p2p.transfer.parts import Parts
from p2p.transfer.tree import Tree

log = logging.getLogger(__name__)
T = TypeVar("T")

THREADS = 16  # for serving reads and hashing
HOLD_SECONDS = 4.0  # a slower request gets a progress response, since tunnels time out after five seconds
POLL_SECONDS = 3.0  # the same during a copy, which fills the link and so delays the response
NODE_POLL_SECONDS, CLIENT_POLL_SECONDS = 5.0, 30.0  # a fetch waits this long for the next poll of its caller
HEARD_SECONDS = 60.0  # how long a verification result is kept for its caller
HOLDERS_SECONDS = 3.0  # a transfer does not wait for a slow leader, because it can try the other nodes instead
BRIEF_SECONDS = 0.3  # the same when the source is known, or this node is leaving
MOST_GUESSES = 2  # nodes that a fetch tries after its hints, before it asks the leader
KNOWN_TREES = 8
REPAIRS_AT_ONCE = 32
ASK_THREADS = 64  # more than the leader's repairs occupy, so that the outputs of its own jobs do not wait for them


@dataclass
class _Known:
    """A cached decoded tree, since decoding is slow and clients request files in many small batches."""

    tree: Tree
    hole_bytes: int = 0  # according to another node

    @cached_property
    def parts(self) -> Parts:
        return Parts(self.tree)


class NodeFiles:
    def __init__(
        self,
        store: Store,
        cluster: Cluster,
        leader: LeaderFiles,
        settings: FileSettings,
        *,
        node: str,
        here: str,
        token: str | None,
        tls: ssl.SSLContext | None,
        untrusted_nodes: Callable[[], Container[str]] = tuple,
        is_untrusted: bool = False,
        archive: BackupArchive | None = None,
        jobs: JobUse = NO_JOBS,
        packages: PackageCaches | None = None,
        reserve_bytes: int = 0,
    ) -> None:
        """Call on the event loop. For the keyword arguments, see `PeerAddresses`, `FileSpace` and `ReportSchedule`."""
        self.store, self.leader, self.settings, self.node = store, leader, settings, node
        self.network = cluster.network
        self.outgoing = OutgoingCopies(
            self.network,
            lambda root, to: self.give(root, to),  # noqa: PLW0108 - late binding
            is_leaving=lambda: node not in self.peers.staying(),
        )
        self.peers = PeerAddresses(
            cluster,
            node=node,
            here=here,
            token=token,
            tls=tls,
            untrusted_nodes=untrusted_nodes,
            is_untrusted=is_untrusted,
        )
        self._threads = BatchedThreads(THREADS, "files")
        self._ask_threads = ThreadPoolExecutor(ASK_THREADS, thread_name_prefix="files-ask")
        self.targets = CopyTargets(cluster, self.peers, node)
        self.completions = CompletionCopies(
            cluster, self.peers, self.targets, settings, lambda root: self.leader.holders([root])
        )
        self._depositor = Depositor(node, store, self.peers, self.targets, self.network, self._ask_threads)
        self.deposits = Deposits()
        self.readers = Readers(lambda *asked: self.leader.tree_rights(*asked))  # noqa: PLW0108 - late binding
        self._asking = Links()  # requests to other nodes that are in progress
        self._pace, self._bundles = BandwidthLimit(settings.bandwidth_mb * 1e6), BundleFetches(self._fetch_bundles)
        self._pushes = Pushes(self._push_bundle)
        self._senders = Senders(node, store, self.targets, self._pushes, self.outgoing)
        self.fetches = Fetches(
            store,
            self._pace,
            sources=self._sources,
            make_room=self.make_room,
            on_arrival=self.on_change,
            network=self.network,
            holders=self._known_holders,
        )
        self._soon: set[asyncio.Task[Any]] = set()
        self._spreading: dict[tuple[str, int], asyncio.Task[list[str]]] = {}  # by root and number of copies
        self._checks: dict[str, asyncio.Task[bool]] = {}  # verifications that are running or whose result is unclaimed
        self._known: dict[str, _Known] = {}  # recently requested trees
        self.unreported_space: StoreSpace | None = None  # measured by the cleaner, for the leader
        self.cache_reports = CacheReports(store, leader, node)
        self.archive = archive
        self.reports = ReportSchedule(store)
        self.space = FileSpace(self, jobs, packages, reserve_bytes)
        self.caches = self.space.caches
        self.room = self.space.room
        self.additions = Additions(self.store, self.run, self.spawn)
        self.old = OldTrees(self, lambda roots: self.leader.needed_files(roots), jobs.is_in_use)  # noqa: PLW0108 - late binding
        self.presence = PresenceCheck(store)
        self.repairing: set[str] = set()  # lost trees that are being fetched, or wait for their turn
        self._repair_turns = asyncio.Semaphore(REPAIRS_AT_ONCE)
        self._event_loop, self._is_stopped = asyncio.get_running_loop(), False
        store.on_loss = self._on_loss

    async def run(self, work: Callable[..., T], *arguments: Any) -> T:
        """Runs blocking work on the file threads, so that it never delays other work such as lease renewals."""
        return await self._threads.run(work, *arguments)

    def spawn(self, work: Coroutine[Any, Any, T], name: str) -> asyncio.Task[T]:
        """Starts a task that `stop` cancels."""
        return spawn(self._soon, work, name=name)

    async def stop(self) -> None:
        self._is_stopped = True
        self._asking.end()
        await self.fetches.stop()
        await self._bundles.stop()
        await self._pushes.stop()
        await self.outgoing.stop()
        await cancel_all([*self._soon, *self._checks.values()])
        await self._threads.stop()
        await asyncio.to_thread(self._ask_threads.shutdown, cancel_futures=True)

    def on_change(self) -> None:
        """Call when the set of trees has changed."""
        self.reports.on_change()

    def report_now(self) -> None:
        """Call after a change that must not wait for a shared report."""
        self.reports.due.set()

    def on_cached(self) -> None:
        """Call when the cache has a new entry."""
        self.space.on_cached()

    def make_room(self, size: int) -> None:
        """See `StoreCleaner.make_room`. Blocks. Raises OSError."""
        self.space.cleaner.make_room(size)

    async def free_bytes(self) -> int | None:
        """How many more bytes of files this node offers to take; None if that is not known."""

        def measure() -> int:
            self.store.check_folders()  # this runs every few seconds, and nothing can be stored without them
            return self.space.cleaner.offered_bytes()

        return await self.run(measure)

    # -- locating trees ------------------------------------------------------------------------------------------------

    def others(self) -> list[str]:
        return self.peers.others()

    async def holders(self, root: str) -> list[str]:
        """The nodes that have a tree according to the leader, or all other nodes if it knows none or is absent."""
        return await self._known_holders(root) or self.others()

    async def holders_of_any(self, roots: Sequence[str]) -> list[str]:
        """The `holders` of several trees together."""
        try:
            known = await self.leader.holders(roots)
        except (Refused, OutcomeUnknown):
            known = {}
        return sorted({node for root in roots for node in known.get(root) or self.others()})

    async def possible_holders(self, root: str) -> list[str]:
        """The nodes to try in turn for a read: the known holders, and then the others, since the leader learns of a new
        copy only a moment after it is stored. The others are left out if the archive has the tree."""
        known = self.fastest_first(await self._known_holders(root) or [])
        return known if ARCHIVE in known else list(dict.fromkeys([*known, *self.fastest_first(self.others())]))

    def fastest_first(self, sources: Iterable[str], size_bytes: int = slowness.TYPICAL_BYTES) -> list[str]:
        """Orders the nodes to download from. Similar ones keep their order."""
        ranks = slowness.of_sources(self.network, sources, size_bytes)
        return sorted(ranks, key=ranks.__getitem__)

    async def _known_holders(self, root: str, *, is_brief: bool = False) -> list[str] | None:
        """A late request is not cancelled, which would cost a slow leader another handshake."""

        async def ask() -> list[str] | None:
            try:
                return (await self.leader.holders([root])).get(root, [])
            except (Refused, OutcomeUnknown):
                return None

        asking = spawn(self._soon, ask(), name=f"holders-{root[:12]}")
        await asyncio.wait([asking], timeout=BRIEF_SECONDS if is_brief else HOLDERS_SECONDS)
        return asking.result() if asking.done() else None

    async def surplus(self, roots: Sequence[str], *, named: bool) -> set[str]:
        """Those of these trees of which the copy here is surplus. Empty if no leader responds."""
        try:
            surplus = await self.leader.surplus_files(self.node, roots, named=named)
        except (Refused, OutcomeUnknown):
            return set()
        return {root for root in surplus if not self.old.is_in_use(root)}

    async def absence(self, root: str) -> Absence | None:
        """Why no live node has a needed tree. None if one has it, or if no leader responds."""
        try:
            return (await self.leader.missing_files([root])).get(root)
        except (Refused, OutcomeUnknown):
            return None

    @asynccontextmanager
    async def _explained(self, root: str) -> AsyncIterator[None]:
        """Replaces the message of Unavailable if the leader knows that the tree is lost, or its nodes are away."""
        try:
            yield
        except Unavailable:
            if (absence := await self.absence(root)) is None:
                raise
            raise Unavailable(absence.about(root)) from None

    def addresses(self, nodes: Iterable[str]) -> list[Address]:
        """The addresses of these nodes, except this one and unreachable ones."""
        return self.peers.to(nodes)

    # -- downloading ---------------------------------------------------------------------------------------------------

    async def ensure(self, root: str, *, hints: Collection[str] = (), priority: Priority = Priority.NORMAL) -> None:
        """Waits until this node has the tree. `hints` are nodes that may have it. Raises Unavailable or OSError."""
        if not self.store.has(root):
            async with self._explained(root):
                await self.fetches.wait(self.fetches.begin(root, hints), priority)

    def expect(self, arrival: IncomingTree, only: Container[bytes] | None = None) -> bool:
        """Makes room for an upload, and takes local parts for a few seconds. Returns whether it has taken all."""
        local_parts.admit(self.store, arrival, self.make_room)
        until = time.monotonic() + HOLD_SECONDS
        return local_parts.fill(self.store, arrival, lambda: time.monotonic() > until, only)

    async def _sources(self, fetch: TreeFetch) -> Sequence[Address]:
        """The sources for one try of a fetch. The archive is one only if no node is known to have the tree."""
        if fetch.relies_on_hints:
            guesses = [node for node in self.others() if node not in fetch.hints][:MOST_GUESSES]
            return self.addresses([*self.fastest_first(fetch.hints, fetch.left), *guesses])
        known = await self._known_holders(fetch.root, is_brief=bool(fetch.hints))
        nodes = self.fastest_first([*(known or ()), *fetch.hints], fetch.left)
        if not known:
            nodes += self.fastest_first(self.others(), fetch.left)
        addresses = self.addresses(nodes)
        if self.peers.is_untrusted:
            return addresses or self.addresses(self.others())  # which relay from the others, and from the archive
        return addresses if known and addresses else addresses + self.archive_addresses()

    def archive_addresses(self) -> list[Address]:
        return [self.peers.own()] if self.archive is not None else []

    async def archived(self, roots: Sequence[str]) -> set[str]:
        """Those of these trees that this node may evict because the archive has them."""
        holders = await self.leader.holders(roots)
        return {root for root, nodes in holders.items() if ARCHIVE in nodes and not self.old.is_in_use(root)}

    def numbered(self, root: str) -> Parts:
        """The parts of a tree that is here, or is damaged here. Blocks. Raises Missing."""
        return self._local(root).parts

    def listed(self, root: str) -> Tree:
        """The file list of a tree that is here, or is damaged here. Blocks. Raises Missing."""
        return self._local(root).tree

    async def listed_anywhere(self, root: str) -> Tree:
        """The file list of a tree, from this node or another. Raises Unavailable."""
        return (await self._known_anywhere(root)).tree

    async def numbered_anywhere(self, root: str) -> Parts:
        """The parts of a tree, from this node or another. Raises Unavailable."""
        known = await self._known_anywhere(root)
        return await self.run(lambda: known.parts)

    async def _known_anywhere(self, root: str) -> _Known:
        if (known := self._known.get(root)) is not None:
            return known
        with suppress(Missing):
            return await self.run(self._local, root)
        addresses = self.addresses(await self.possible_holders(root)) + self.archive_addresses()
        async with self._explained(root):
            listing = await self.run(partial(fetch_listing, root, addresses, Links(), with_content=False))
        return self._remember(listing.tree, listing.hole_bytes)

    async def data_bytes_of(self, root: str) -> int:
        """The space that a tree takes, on this node or another. Raises Unavailable."""
        if (held := self.store.find(root)) is not None:
            return held.data_bytes
        known = await self._known_anywhere(root)
        return known.tree.size - known.hole_bytes

    async def is_on_a_node(self, root: str) -> bool:
        """Asks the live nodes for a tree, since the leader learns of a new one only a moment after it is stored."""
        if self.store.has(root):
            return True
        try:
            async with asyncio.timeout(HOLD_SECONDS):
                await self.run(fetch_tree, root, self.addresses(self.fastest_first(self.others(), 0)))
        except (Unavailable, TimeoutError):
            return False
        return True

    def _local(self, root: str) -> _Known:
        known = self._known.get(root)
        if (remains := self.store.remains(root)) is not None:
            return known or self._remember(remains)
        return known if known is not None and self.store.has(root) else self._remember(self.store.tree(root))

    def _remember(self, tree: Tree, hole_bytes: int = 0) -> _Known:
        for root in list(self._known)[: 1 - KNOWN_TREES]:
            self._known.pop(root, None)
        known = self._known[tree.root] = _Known(tree, hole_bytes)
        return known

    # -- repairing -----------------------------------------------------------------------------------------------------

    def _on_loss(self) -> None:
        """Runs on the thread that has found the damage."""

        def react() -> None:
            self.on_change()
            self.repair_lost()
            self.space.trim_due.set()

        self.presence.is_urgent = True
        if not self._is_stopped:
            with suppress(RuntimeError):  # the event loop has just closed
                self._event_loop.call_soon_threadsafe(react)

    def repair_lost(self) -> None:
        """Fetches the store's lost trees in the background."""
        for root in () if self._is_stopped else self.store.lost.copy():
            self.store.lost.discard(root)
            if root not in self.repairing:
                self.repairing.add(root)
                self.spawn(self._repair(root), name=f"repair-{root[:12]}")

    async def _repair(self, root: str) -> None:
        try:
            async with self._repair_turns:
                await self.ensure(root, priority=Priority.REPAIR)
        except (Unavailable, OSError) as error:
            log.warning("files %s: %s", root[:12], error)
        finally:
            self.repairing.discard(root)

    async def _has(self, root: str) -> bool:
        """As `Store.check`. The check of a huge tree continues in the background, so that its caller can respond."""
        if self.store.has(root):
            checking = self.spawn(self.run(self.store.check, root), name=f"check-{root[:12]}")
            if (await asyncio.wait([checking], timeout=POLL_SECONDS))[0]:
                return checking.result()
        return self.store.has(root)

    async def verify(self, root: str) -> bool | None:
        """Verifies the local copy, and refetches corrupt parts. Returns None while still reading. Raises Missing."""
        check = self._checks.get(root)
        if check is None:
            verifying = self.run(self.store.verify, root)
            check = self._checks[root] = asyncio.create_task(verifying, name=f"verify-{root[:12]}")
            check.add_done_callback(
                lambda check: asyncio.get_running_loop().call_later(HEARD_SECONDS, self._forget_check, root, check)
            )
        await asyncio.wait([check], timeout=HOLD_SECONDS)
        if not check.done():
            return None
        self._forget_check(root, check)
        return check.result()

    def _forget_check(self, root: str, check: asyncio.Task[bool]) -> None:
        if self._checks.get(root) is check:
            del self._checks[root]
            if not check.cancelled():
                check.exception()  # the caller may have gone

    # -- replicating ---------------------------------------------------------------------------------------------------

    async def hold(
        self, root: str, source: str | None, priority: Priority | None = None, is_gone: Callable[[], bool] = bool
    ) -> dict[str, Any]:
        """Takes a copy for another node, which polls this. The response reports progress in bytes. A caller that names
        a `priority` polls without a pause, and the fetch stops when that caller `is_gone`. ``measured`` has the bytes
        and seconds of what is arriving from the `source`."""
        if await self._has(root):
            return {"has": True, "left": 0, "took": 0, "why": "", "free_bytes": await self.free_bytes()}
        why, until, fetch = "", time.monotonic() + POLL_SECONDS, self.fetches.begin(root, [source] if source else ())
        wish, linger = (Priority.NORMAL, CLIENT_POLL_SECONDS) if priority is None else (priority, NODE_POLL_SECONDS)
        try:
            with self.fetches.wanted(fetch, wish, linger_seconds=linger):
                await wait_unless(fetch.task, lambda: is_gone() or time.monotonic() > until)
            if fetch.task.done():
                fetch.task.result()
        except (Unavailable, OSError) as error:
            why = str(error)
        if priority is not None and is_gone():
            self.fetches.end_unwanted(root)
        measured = self.fetches.meter.current(source or "")
        free = await self.free_bytes()
        progress = {"left": fetch.left, "took": fetch.took, "measured": measured}
        return {"has": self.store.has(root), **progress, "why": why, "free_bytes": free}

    async def hold_bundle(self, roots: Sequence[str]) -> dict[str, Any]:
        """As `hold`, for the small trees among these: ``{"has", "done"}``, with the roots that this node has now."""
        if held := list(filter(self.store.has, roots)):
            await self.run(self.store.check_all, held)
        done = await self._bundles.wait(roots, POLL_SECONDS)
        return {"has": [root for root in roots if self.store.has(root)], "done": done}

    async def _fetch_bundles(self, roots: Collection[str]) -> None:
        holders: dict[str, list[str]] = {}
        with suppress(Refused, OutcomeUnknown):
            holders = await self.leader.holders(list(roots))
        for node in self.fastest_first({node for nodes in holders.values() for node in nodes}):
            wanted = [root for root, nodes in holders.items() if node in nodes and not self.store.has(root)]
            if wanted and (addresses := self.addresses([node])):
                new_bytes = await asyncio.get_running_loop().run_in_executor(
                    self._ask_threads, self._fetch_bundle, wanted, addresses[0]
                )
                self.fetches.count_pushed(new_bytes)
                self.on_change()

    def _fetch_bundle(self, roots: Sequence[str], address: Address) -> int:
        """Returns the bytes of the trees that it has added."""
        new_bytes = 0
        with suppress(LinkBroken, LinkRefused), self._asking.to(address) as link:
            bundle = bundles.download(link, roots)
            new_bytes = bundles.unpack(self.store, bundle, roots, self.make_room).new_bytes
            self._pace.spend(len(bundle), self._asking)
        return new_bytes

    async def give_bundle(self, roots: Sequence[str], node: str) -> set[str]:
        """Asks a node, possibly this one, to take the small trees among these. Returns those that it then has."""
        path = f"/trees/hold?roots={','.join(roots)}"
        while True:
            try:
                answer = await (self.hold_bundle(roots) if node == self.node else self.ask(node, path))
            except (LinkBroken, LinkRefused):
                return set()
            if answer["done"]:
                return set(answer["has"])

    async def take_bundle(self, bundle: bytes) -> dict[str, Any]:
        """Stores the trees that another node has pushed: ``{"has", "free_bytes"}``. Raises Refused (503)."""

        def store() -> tuple[bundles.Unpacked, int | None]:
            return bundles.unpack(self.store, bundle, None, self.make_room), self.space.cleaner.offered_bytes()

        wait_seconds = self._pace.charge(len(bundle), POLL_SECONDS)
        if wait_seconds > POLL_SECONDS:
            raise Refused(503, "this node has reached its limit files.bandwidth_mb; nothing was stored")
        if wait_seconds:
            await asyncio.sleep(wait_seconds)
        unpacked, free_bytes = await self.run(store)
        self.fetches.count_pushed(unpacked.new_bytes)
        self.on_change()
        return {"has": unpacked.roots, "free_bytes": free_bytes}

    async def _push_bundle(self, roots: Sequence[str], node: str) -> set[str]:
        bundle = await self.run(bundles.pack, self.store, roots)
        response = await self.ask(node, "/trees/bundle", bundle)
        return set(response["has"])

    async def spread(self, root: str, copies: int = 0, near: Collection[str] = ()) -> list[str]:
        """Replicates a tree to `copies` nodes (0: the setting), preferring `near`. Returns the holders.

        If the caller is cancelled, the work continues and the next call joins it. That call would otherwise choose
        another node, so a slow transfer would start one more copy with every poll.
        """
        if (task := self._spreading.get((root, copies))) is None:
            task = self._spreading[root, copies] = spawn(self._soon, self._spread(root, copies, near), name="spread")
        return await asyncio.shield(task)

    async def _spread(self, root: str, copies: int, near: Collection[str]) -> list[str]:
        try:
            return (await self.replicate(root, copies, near)).nodes
        finally:
            del self._spreading[root, copies]

    async def deposit(self, root: str, attempt: AttemptId) -> None:
        """Repeats the deposit of a tree of this untrusted node. Raises Refused (507) if no trusted node takes it."""
        if (copies := await self._depositor.deposit(root, 1, [attempt])).nodes == [self.node]:
            raise Refused(507, f"no trusted node takes the files {root[:12]}: {'; '.join(copies.refusals)}")

    async def replicate(
        self,
        root: str,
        copies: int = 0,
        near: Collection[str] = (),
        *,
        of: Collection[tuple[str, int]] = (),
        gang: Collection[str] = (),
    ) -> TreeCopies:
        """As `spread`, with the reasons for missing copies. A copy on an untrusted node is listed but does not count,
        and such a node must name the attempts that the tree is `of`. The hosts of a `gang` are the last choice."""
        if self.peers.is_untrusted:
            return await self._depositor.deposit(root, copies, of)
        need = CopyNeed(copies or self.settings.copies, Gap.COPIES, preferred=frozenset(near), avoided=frozenset(gang))
        tree = AwaitedTree(root, self._senders, is_of_attempt=bool(of))
        known = None
        if tree.may_have_copies(need.copies):
            known = await self._known_holders(root, is_brief=self.node not in self.peers.staying())
        return await tree.copy(need, known or ())

    async def give(self, root: str, node: str, *, priority: Priority = Priority.NORMAL) -> str:
        """Asks a node to take a copy. Returns the reason for a failure, or "". Cancelling this stops the transfer."""
        query = {"priority": priority.name.lower()} | ({"source": self.node} if self.store.has(root) else {})
        is_under_way = False
        while True:
            try:
                answer = await self.ask(node, f"/trees/{root}/hold?{urlencode(query)}")
            except (LinkBroken, LinkRefused) as error:
                if is_under_way:  # one lost poll must not waste what has arrived
                    is_under_way = False
                    continue
                return str(error)
            is_under_way = bool(answer.get("took"))
            self.outgoing.note_progress(root, node, answer)
            if answer.get("has"):
                return ""
            if answer.get("why"):
                return f"{node}: {answer['why']}"

    async def ask(self, node: str, path: str, body: bytes = b"") -> dict[str, Any]:
        """As `_post`. Gives up when the node is declared dead, which is sooner than its connection times out."""
        try:
            response = await self._ask(node, path, body)
        except (LinkBroken, LinkRefused) as error:
            self.targets.note_failure(node, error)
            raise
        self.targets.note_response(node, response)
        return response

    async def _ask(self, node: str, path: str, body: bytes) -> dict[str, Any]:
        if addresses := self.addresses([node]):
            loop, links = asyncio.get_running_loop(), Links()
            answer = loop.run_in_executor(self._ask_threads, self._post, links, addresses, path, body)
            try:
                await wait_unless(answer, lambda: self._asking.ended or not self.addresses([node]))
                if answer.done():
                    return answer.result()
            finally:
                answer.cancel()
                links.end()  # the other node sees that the caller has gone
        raise LinkBroken(f"{node} cannot be reached")

    def _post(self, links: Links, addresses: Sequence[Address], path: str, body: bytes) -> dict[str, Any]:
        """Posts to the first address that works. Raises the last one's LinkBroken or LinkRefused."""
        for address in addresses:
            try:
                with links.to(address) as link:
                    return link.post(path, body)
            except (LinkBroken, LinkRefused):
                if address is addresses[-1] or links.ended:
                    raise
        raise LinkBroken("there is no route to the node")
