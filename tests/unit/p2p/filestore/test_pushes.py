"""How small trees share bundles, and which nodes get them."""

import asyncio
from collections import Counter

import pytest

from coordination.http.link import LinkBroken, LinkRefused
from p2p.filestore.copying import bundles, outgoing_copies, pushes
from p2p.filestore.copying.pushes import Pushes
from p2p.filestore.storing.store import HeldTree
from p2p.system.tasks import cancel_all
from tests.support.patience import HUNG
from tests.unit.p2p.filestore.test_node_files import here  # noqa: F401


class Sender:
    """Node n1, which has every tree. Each other node stores its bundles, unless it is `frozen` or has an error."""

    def __init__(self, node):
        self.cluster = node.cluster
        self.downloaders = node.given
        self.files = node.files
        self.files.store.has = lambda root: True
        self.files.store.find = lambda root: HeldTree(root, self.size_bytes, 1, 0.0)
        self.files._pushes = Pushes(self._send, lambda: self.now)
        self.files._senders = self.files._senders._replace(pushes=self.files._pushes)
        self.size_bytes = 100
        self.now = 0.0
        self.sent = []
        self.errors = {}
        self.frozen = set()
        self.is_blocked = asyncio.Event()
        self.thawed = asyncio.Event()

    async def _send(self, roots, node):
        self.sent.append((node, roots))
        if node in self.errors:
            raise self.errors[node]
        if node in self.frozen:
            self.is_blocked.set()
            await self.thawed.wait()
        return roots

    def start(self, root, *near):
        return asyncio.create_task(self.files.replicate(str(root), near=near, of=[("job", 1)]))

    async def targets(self, roots, *near):
        async with asyncio.timeout(HUNG):
            return [copies.nodes[-1] for copies in await asyncio.gather(*(self.start(root, *near) for root in roots))]

    async def until_gathered(self, node, count):
        async with asyncio.timeout(HUNG):
            while len(self.files._pushes._waiting[node]) < count:
                await asyncio.sleep(0)

    async def freeze(self, node):
        self.frozen.add(node)
        first = self.start("first", node)
        await self.is_blocked.wait()
        return first


@pytest.fixture
def sender(here, monkeypatch):  # noqa: F811
    monkeypatch.setattr(pushes, "RESPONSE_SECONDS", 2 * HUNG)
    return Sender(here)


async def test_concurrent_trees_share_a_bundle_and_bundles_spread_evenly(sender):
    for first in range(0, 400, 4):
        await sender.targets(range(first, first + 4))
    counts = Counter(node for node, _ in sender.sent)
    assert counts.total() == 100
    assert 35 < counts["n2"] < 65


async def test_identical_outputs_stay_on_one_node_although_their_logs_spread(sender):
    targets = [await sender.targets([f"logs {number}", "outputs"]) for number in range(20)]
    assert [len(set(nodes)) for nodes in zip(*targets, strict=True)] == [2, 1]


async def test_tree_does_not_join_the_bundle_for_a_less_durable_node(sender):
    for node in ("n1", "n2"):
        sender.cluster.put(node, zone="eu")
    first = sender.start("first", "n2")
    assert await sender.targets(["second"]) == ["n3"]
    assert (await first).nodes == ["n1", "n2"]


@pytest.mark.parametrize(("size_bytes", "most"), [(0, bundles.MOST_TREES), (bundles.SMALL_BYTES, 2)])
async def test_bundle_is_limited(sender, size_bytes, most):
    sender.size_bytes = size_bytes
    await sender.targets(range(most + 1))
    assert [len(roots) for _, roots in sender.sent] == [most, 1]


async def test_cancelled_callers_do_not_affect_the_others(sender):
    first = await sender.freeze("n2")
    cancelled, *others = (sender.start(root, "n2") for root in "abc")
    await sender.until_gathered("n2", 3)
    await cancel_all([first, cancelled])
    sender.thawed.set()
    await asyncio.gather(*others)
    assert sender.sent == [("n2", ["first"]), ("n2", ["b", "c"])]


async def test_frozen_node_neither_attracts_nor_delays_the_trees_for_others(sender):
    root = next(root for root, node in [(n, await sender.targets([n])) for n in range(9)] if node == ["n3"])
    sender.files._pushes._recent.clear()
    stuck = [await sender.freeze("n2"), sender.start("second", "n2")]
    await sender.until_gathered("n2", 1)
    sender.now += pushes.GATHER_SECONDS
    assert await sender.targets([root]) == ["n3"]
    sender.thawed.set()
    await asyncio.gather(*stuck)


async def test_wait_for_a_bundle_counts_as_silence_after_which_the_copy_moves(sender, monkeypatch):
    async def give(root, node):
        if node == "n2":
            await asyncio.Event().wait()
        return ""

    monkeypatch.setattr(outgoing_copies, "SILENT_SECONDS", pushes.RESPONSE_SECONDS)
    monkeypatch.setattr(outgoing_copies, "LOOK_SECONDS", 0)
    sender.files.give = give
    sender.errors["n2"] = TimeoutError()
    assert await sender.targets("ab", "n2") == ["n3", "n3"]


async def test_bundle_for_an_unreachable_node_goes_to_the_next(sender):
    sender.errors["n2"] = LinkBroken("connection refused")
    assert await sender.targets("ab", "n2") == ["n3", "n3"]
    assert (len(sender.sent), sender.downloaders) == (2, [])


@pytest.mark.parametrize("fault", ["rejects", "late"])
async def test_node_that_takes_no_bundle_downloads_its_trees_for_a_while(sender, monkeypatch, fault):
    monkeypatch.setattr(pushes, "RESPONSE_SECONDS", 0)
    sender.frozen.add("n3")
    if fault == "rejects":
        sender.errors["n3"] = LinkRefused(503, "not now")
    for root in "abc":
        assert await sender.targets([root], "n3") == ["n3"]
        sender.now += pushes.PAUSE_SECONDS / 2
    assert sender.sent == [("n3", ["a"]), ("n3", ["c"])]


async def test_broken_bundle_for_the_last_node_does_not_leave_its_trees_with_one_copy(sender):
    sender.errors = {node: LinkBroken("connection reset") for node in ("n2", "n3")}
    assert await sender.targets("ab", "n2") == ["n3", "n3"]


async def test_tree_also_goes_to_a_far_node_and_its_job_does_not_wait_for_that(sender):
    sender.cluster.network.observe_round_trip("n3", 0.1)
    sender.frozen.add("n3")
    assert await sender.targets("a") == ["n2"]
    assert sender.sent == [("n2", ["a"]), ("n3", ["a"])]
