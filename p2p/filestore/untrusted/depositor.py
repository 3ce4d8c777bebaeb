"""Deposits the trees of an untrusted node on a trusted one, which makes the other copies. Use on the event loop."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Set
from concurrent.futures import Executor
from functools import partial
from itertools import islice
from typing import Any
from urllib.parse import quote
from weakref import WeakValueDictionary

from coordination.http.link import NOT_NOW, Address, Link, LinkBroken, LinkRefused, Links
from coordination.retries import QUICK
from coordination.scheduling.copies import LEAVING, POOL, CopyNeed, Gap, StorageNodes
from p2p.cluster.network import Network
from p2p.filestore.copying.awaited import TreeCopies
from p2p.filestore.copying.queue import Alternatives, CopyQueue, CopyResult
from p2p.filestore.copying.targets import CopyTargets
from p2p.filestore.peer_addresses import PeerAddresses
from p2p.filestore.storing.store import Missing, Store
from p2p.transfer.parts import Parts, batches, ranges
from p2p.transfer.sparse_body import encode
from p2p.transfer.sparse_offer import SparseOffer

AT_ONCE = 8  # fewer than `deposits.MOST_OPEN`
MOST_ATTEMPTS = 20  # that one request names
BATCH_BYTES, BATCH_SPANS = 16 << 20, 300
ELECTION_SECONDS = 15.0


class _Deposit:
    """The `Carrier` of one tree to its first trusted node. `deposit_on` returns the holders that this node names."""

    def __init__(self, fleet: StorageNodes, deposit_on: Callable[[str], Awaitable[TreeCopies]]) -> None:
        self.fleet, self._deposit_on = fleet, deposit_on
        self.taker = ""
        self.copies = TreeCopies([], 0, [])

    def holders(self, root: str) -> Set[str]:
        return {self.taker} - {""}

    def order_among_equals(self, root: str, node: str) -> Any:
        return hash((root, node))

    async def send(self, root: str, node: str, alternatives: Alternatives) -> CopyResult:
        try:
            self.copies = await self._deposit_on(node)
        except (LinkBroken, LinkRefused, Missing, OSError) as error:
            return CopyResult(node, str(error) if isinstance(error, LinkBroken) else f"{node}: {error}")
        self.taker = node
        return CopyResult(node)


class Depositor:
    def __init__(
        self, node: str, store: Store, peers: PeerAddresses, targets: CopyTargets, network: Network, threads: Executor
    ) -> None:
        self._network, self._targets = network, targets
        self._node, self._store, self._peers, self._threads = node, store, peers, threads
        self._turns = asyncio.Semaphore(AT_ONCE)
        self._by_root: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._last = ""  # the node that has taken the last tree, and so needs only the new parts of the next

    async def deposit(self, root: str, copies: int, attempts: Collection[tuple[str, int]]) -> TreeCopies:
        """The tree belongs to these attempts. This node is listed among the holders, but is not one of the `copies`."""
        named = quote(",".join(f"{job}:{attempt}" for job, attempt in islice(attempts, MOST_ATTEMPTS)), safe="")
        async with self._by_root.setdefault(root, asyncio.Lock()), self._turns:
            # A leaving node can still pass the tree on, so it is the last choice instead of none.
            nodes = self._targets.fleet().nodes
            leaving = frozenset(name for name, node in nodes.items() if node.risk == LEAVING)
            fleet = StorageNodes({name: node._replace(risk=min(node.risk, POOL)) for name, node in nodes.items()})
            need = CopyNeed(1, Gap.COPIES, preferred=frozenset({self._last}) - leaving, avoided=leaving)
            deposit = _Deposit(fleet, partial(self._deposit_on, root, named, copies))
            refusals = await CopyQueue.make(deposit, root, need)
        if not deposit.taker:
            return TreeCopies([self._node], max(copies, 2), refusals or ["no trusted node can be reached"])
        self._last = deposit.taker
        return deposit.copies

    async def _deposit_on(self, root: str, attempts: str, copies: int, node: str) -> TreeCopies:
        if not (addresses := self._peers.to([node])):
            raise LinkBroken(f"{node} cannot be reached")
        try:
            nodes, wanted = await self._while_alive(addresses[0], root, attempts, copies)
        except (LinkBroken, LinkRefused) as error:
            self._targets.note_failure(node, error)
            raise
        self._targets.note_response(node, {})
        refusals = ["no other trusted node accepts a copy"] if len(nodes) < wanted else []
        return TreeCopies(sorted({*nodes, self._node}), wanted, refusals)

    async def _while_alive(self, address: Address, root: str, attempts: str, copies: int) -> tuple[list[str], int]:
        """Gives up when the node is declared dead, which is sooner than its connection times out."""
        links = Links()
        sending = asyncio.get_running_loop().run_in_executor(
            self._threads, self._send, links, address, root, attempts, copies
        )
        try:
            while self._peers.to([address.node]):
                if (await asyncio.wait([sending], timeout=1.0))[0]:
                    return sending.result()
        finally:
            sending.cancel()
            links.end()
        raise LinkBroken(f"{address.node} cannot be reached")

    def _send(self, links: Links, address: Address, root: str, attempts: str, copies: int) -> tuple[list[str], int]:
        with self._store.using(root) as tree, links.to(address) as link:
            parts = Parts(tree)
            offer = SparseOffer(tree, self._store.data_bytes)
            while (answer := offer.post(partial(_post, link, links), f"/trees/deposit?attempts={attempts}")).get(
                "copying"
            ):
                pass
            missing = answer["missing"]
            for batch in batches(parts, parts.parse(missing) if missing else (), size=BATCH_BYTES, spans=BATCH_SPANS):
                path = f"/trees/{root}/deposit?parts={ranges(batch)}"
                chunks = self._store.content.read(parts[number][:3] for number in batch)
                if offer.applies_to(parts, batch):
                    link.post(f"{path}&sparse=1", encode(chunks))
                    continue
                content, began = b"".join(chunks), time.monotonic()
                link.post(path, content)
                self._network.observe_transfer(self._node, address.node, len(content), time.monotonic() - began)
            while not (answer := _post(link, links, f"/trees/{root}/deposited?copies={copies}")):
                pass
            return answer["nodes"], answer["wanted"]


def _post(link: Link, links: Links, path: str, body: bytes = b"") -> dict[str, Any]:
    """Waits for the election of a leader, which the other node must ask."""
    return QUICK.retry(
        lambda: link.post(path, body),
        on=lambda error: isinstance(error, LinkRefused) and error.status in (NOT_NOW, 504),
        seconds=ELECTION_SECONDS,
        sleep=links.wait,
    )
