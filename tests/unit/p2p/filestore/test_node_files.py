"""Which nodes are used as sources and targets of copies, and by which routes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from types import SimpleNamespace

import pytest

from config.settings import FileSettings
from coordination.errors import Refused
from coordination.queue.commands import LEVEL
from p2p.cluster.membership.member import State
from p2p.cluster.peer_client import PeerRoute, routes
from p2p.filestore import node_files
from p2p.filestore.fetching import slowness
from p2p.filestore.fetching.fetches import TreeFetch
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.storing.store import Missing, Store
from p2p.transfer.sending.scan import scan
from tests.support.patience import HUNG
from tests.unit.p2p.monitoring.alerting.test_dead_nodes import Gossip
from tests.unit.p2p.transfer.sources import folder_of


class Cluster(Gossip):
    """`hidden` can be reached only through these anchors."""

    hidden: Sequence[str] = ()

    def put(self, node: str, state: State = State.ALIVE, **meta: bool) -> None:
        super().put(node, state, entries=LEVEL, **meta)

    def routes_to(self, node: str) -> list[PeerRoute]:
        anchors = [f"{anchor}:1" for anchor in self.hidden if anchor != "n1"]
        return routes(node, None if node == "hidden" else f"{node}:1", anchors, has_tunnel="n1" in self.hidden)


class Leader:
    """A fake leader that returns `known` as the holders. With None, there is no leader."""

    known: Sequence[str] | None = None

    async def holders(self, roots: Sequence[str]) -> dict[str, list[str]]:
        if self.known is None:
            raise Refused(503, "nobody leads")
        return {root: list(self.known) for root in roots}


@pytest.fixture
async def here(tmp_path: Path) -> AsyncIterator[SimpleNamespace]:
    """Node n1 with one tree. The other nodes accept copies, except n2, whose disk is full."""
    cluster, leader, given = Cluster(), Leader(), list[str]()
    for node in ("n1", "n2", "n3"):
        cluster.put(node)
    store = Store(tmp_path / "store")
    scanned = scan(folder_of(tmp_path / "folder", 1))
    store.add(scanned.tree, scanned.files, link=False)
    files = NodeFiles(
        store,
        cluster,
        leader,
        FileSettings(),
        node="n1",
        here="127.0.0.1:9",
        token=None,
        tls=None,  # type: ignore[arg-type]
    )

    async def give(root: str, node: str) -> str:
        given.append(node)
        return "" if node != "n2" else "its disk is full"

    files.give = give  # type: ignore[method-assign]
    yield SimpleNamespace(files=files, cluster=cluster, leader=leader, given=given, root=scanned.tree.root)
    await files.stop()


async def test_without_a_leader_no_other_node_counts_as_having_a_copy(here: SimpleNamespace) -> None:
    assert await here.files.spread(here.root) == ["n1", "n3"]
    assert "n3" in here.given


async def test_any_node_is_a_candidate_if_a_new_leader_knows_no_holder(here: SimpleNamespace) -> None:
    here.leader.known = []
    assert sorted(await here.files.holders(here.root)) == ["n2", "n3"]
    here.leader.known = ["n3"]
    assert await here.files.holders(here.root) == ["n3"]


async def test_existing_copies_count(here: SimpleNamespace) -> None:
    here.leader.known = ["n1", "n2"]
    assert await here.files.spread(here.root) == ["n1", "n2"]
    assert not here.given


async def test_leaving_nodes_are_given_no_copy_and_do_not_count(here: SimpleNamespace) -> None:
    here.leader.known = ["n1", "n4"]
    for node in ("n1", "n2", "n4"):
        here.cluster.put(node, leaving=True)
    here.cluster.put("n5")
    await here.files.spread(here.root)
    assert sorted(here.given) == ["n3", "n5"]


async def test_copy_from_a_leaving_node_waits_neither_for_the_leader_nor_for_other_nodes(here, monkeypatch) -> None:
    monkeypatch.setattr(node_files, "HOLDERS_SECONDS", 2 * HUNG)
    monkeypatch.setattr(node_files, "BRIEF_SECONDS", 0)
    here.leader.holders = lambda roots: asyncio.Event().wait()
    here.cluster.put("n1", leaving=True)
    fetch = TreeFetch("new")
    fetch.hints["n3"] = None
    async with asyncio.timeout(HUNG):
        assert "n3" in await here.files.spread(here.root)
        assert [source.node for source in await here.files._sources(fetch)] == ["n3", "n2"]


async def test_spot_node_gives_its_copy_to_a_node_that_is_not_spot(here: SimpleNamespace) -> None:
    for number in (1, 2, *range(4, 30)):
        here.cluster.put(f"n{number}", spot=True)
    assert await here.files.spread(here.root, near=["n4"]) == ["n1", "n3"]


async def test_node_with_the_previous_snapshot_gets_the_next_although_that_has_used_its_space(here) -> None:
    here.cluster.put("n4")
    here.files.targets.note_response("n3", {"free_bytes": 1 << 30})
    here.cluster.put("n2", leaving=True)
    assert await here.files.spread(here.root, near=["n3"]) == ["n1", "n3"]


async def test_missing_copy_comes_with_its_reason(here: SimpleNamespace) -> None:
    assert await here.files.replicate(here.root, 3) == (["n1", "n3"], 3, ["its disk is full"])


async def test_copy_on_a_dead_node_does_not_count(here: SimpleNamespace) -> None:
    here.leader.known = ["n1", "n2"]
    here.cluster.put("n2", State.DEAD)
    assert await here.files.spread(here.root) == ["n1", "n3"]


async def test_a_node_that_only_dials_out_is_reached_through_each_of_its_anchors(here, monkeypatch) -> None:
    monkeypatch.setattr("coordination.http.endpoint.Endpoint.connect", lambda endpoint, *seconds: endpoint)
    here.cluster.put("hidden")
    here.cluster.hidden = ("n1", "n2")
    ways = here.files.addresses(["hidden", "n1", "n3", "nobody"])
    connections = [(way.node, way.connect().host, way.prefix) for way in ways]
    assert connections == [
        ("hidden", "127.0.0.1", "/peer/tunnel/hidden"),
        ("hidden", "n2", "/peer/tunnel/hidden"),
        ("n3", "n3", ""),
    ]


async def test_file_list_is_decoded_once_for_consecutive_requests(
    here: SimpleNamespace, monkeypatch: pytest.MonkeyPatch
) -> None:
    store, reads = here.files.store, list[str]()
    read = store.tree
    monkeypatch.setattr(store, "tree", lambda root: reads.append(root) or read(root))
    for _ in range(3):
        assert here.files.listed(here.root).root == here.root
        assert len(here.files.numbered(here.root)) == 2
    assert reads == [here.root]
    store.drop(here.root)
    with pytest.raises(Missing):
        here.files.listed(here.root)


async def test_poll_for_a_slow_copy_starts_no_further_one(here: SimpleNamespace) -> None:
    asked, is_copied = asyncio.Queue[str](), asyncio.Event()

    async def give(root: str, node: str) -> str:
        asked.put_nowait(node)
        await is_copied.wait()
        return ""

    here.files.give = give
    first = asyncio.create_task(here.files.spread(here.root))
    node = await asked.get()
    first.cancel()  # the request has timed out, and the client sends the next one
    await asyncio.wait([first])
    asyncio.get_running_loop().call_soon(asyncio.get_running_loop().call_soon, is_copied.set)
    assert await here.files.spread(here.root) == ["n1", node]
    assert asked.empty()


@pytest.mark.parametrize("fault", ["slow", "far"])
async def test_copy_and_download_avoid_a_slow_or_far_node(here, fault):
    network = here.cluster.network
    for number in (2, *range(4, 40)):
        here.cluster.put(f"n{number}")
        if fault == "far":
            network.observe_round_trip(f"n{number}", 0.2)
        else:
            network.observe_transfer("n1", f"n{number}", 10_000_000, 10)
            network.observe_transfer(f"n{number}", "n1", 10_000_000, 10)
    assert await here.files.spread(here.root) == ["n1", "n3"]
    fetch = TreeFetch("new")
    here.leader.known = ["n2", "n3"]
    sources = await here.files._sources(fetch)
    assert [source.node for source in sources] == ["n3", "n2"]
    assert here.files.fetches._reserve(fetch, sources) == {"n2"}


@pytest.mark.parametrize("rule", ["machine", "spot", "space", "zone", "gang"])
async def test_copy_neither_starts_on_nor_moves_to_a_faster_node_that_is_less_durable(here, rule):
    async def send(root, size_bytes, node, alternatives, silent_seconds):
        assert (node, alternatives()) == ("n3", [])
        return node, ""

    here.files.outgoing.send = send
    here.cluster.network.observe_transfer("n1", "n3", 10_000_000, 100)
    for node in ("n1", "n2"):
        labels = {"zone": "eu" * (rule == "zone"), "machine": "shared" * (rule == "machine")}
        here.cluster.put(node, spot=rule == "spot", **labels)
    if rule == "space":
        here.files.targets.note_response("n2", {"free_bytes": 1 << 30})
    options = {"near": ["n3"], "gang": ["n1", "n2"]} if rule == "gang" else {}
    assert (await here.files.replicate(here.root, **options)).nodes == ["n1", "n3"]


async def test_copy_returns_to_the_slow_node_if_the_faster_one_fails(here):
    results = [("n2", "its disk is full"), ("n3", "")]

    async def send(root, size_bytes, node, alternatives, silent_seconds):
        assert node == "n3"
        return results.pop(0)

    here.files.outgoing.send = send
    assert await here.files.spread(here.root, near=["n3"]) == ["n1", "n3"]


@pytest.mark.parametrize("size_bytes", [100, 30_000_000, 10**11])
async def test_nodes_of_a_fast_network_are_equal(here, size_bytes):
    network = here.cluster.network
    network.observe_round_trip("n2", 0.0002)
    network.observe_round_trip("n3", 0.03)
    network.observe_transfer("n1", "n2", 10**10, 10)
    network.observe_transfer("n1", "n3", 10**9, 15)
    assert set(slowness.of_targets(network, ["n2", "n3", "new"], size_bytes).values()) == {slowness.Slowness()}
