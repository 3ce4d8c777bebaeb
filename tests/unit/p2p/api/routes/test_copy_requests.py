"""The requests and connections that a copy or a download between two nodes takes."""

from __future__ import annotations

import asyncio
import os

import pytest

from coordination.errors import Refused
from p2p.filestore import node_files
from p2p.filestore.copying import bundles, pushes
from p2p.transfer import listing, stripes
from p2p.transfer.download import BandwidthLimit
from p2p.transfer.fetching.landing import WantedTrees, land
from tests.support.patience import HUNG
from tests.unit.p2p.api.boxes import boxes
from tests.unit.p2p.api.routes.test_trees import folder_of

BOTH = (["a", "b"], 2, [])


class Pair:
    """Two nodes that are far apart. `requests` names those to each other and to the leader, in order."""

    def __init__(self, nodes, folder):
        self.nodes = nodes
        self.source = nodes.a.files
        self.target = nodes.b.files
        self.requests = []
        self.connections = set()
        self._folder = folder
        for box, other in ((nodes.a, nodes.b), (nodes.b, nodes.a)):
            box.cluster.ways[other.name] = (other.address, ())
            box.cluster.network.observe_round_trip(other.name, 0.2)
            box.cluster.ways[box.name] = (box.address, ())
            box.files.leader.holders = self._holders
            box.before = self._note

    async def _holders(self, roots):
        self.requests.append("holders")
        return {root: ["a"] for root in roots}

    async def _note(self, request):
        last = request.path.rpartition("/")[2]
        self.requests.append(last if last in ("bundle", "hold", "parts") else "tree")
        self.connections.add(request.transport)

    async def replicate(self, *roots):
        return await asyncio.gather(*(self.source.replicate(root, of=[("job", 1)]) for root in roots))

    def new_tree(self, size_bytes):
        folder = folder_of(self._folder / os.urandom(8).hex(), data=os.urandom(size_bytes), empty=b"", a=b"1", b=b"1")
        self.source.store.add(folder.tree, folder.files, link=False)
        return folder.tree.root


@pytest.fixture
async def pair(tmp_path, monkeypatch):
    monkeypatch.setattr(node_files, "POLL_SECONDS", HUNG)
    monkeypatch.setattr(pushes, "RESPONSE_SECONDS", HUNG)
    monkeypatch.setattr(listing, "LATE_SECONDS", HUNG)
    monkeypatch.setattr("p2p.filestore.fetching.fetches.NEARER_SECONDS", HUNG)
    async with boxes(tmp_path, "a b") as nodes:
        yield Pair(nodes, tmp_path)


@pytest.mark.parametrize(
    ("size_bytes", "requests", "connections"),
    [(1_000, ["bundle"], 1), (bundles.SMALL_BYTES, ["holders", "hold", "tree", "parts"], 2)],
)
async def test_copies_share_one_connection_in_each_direction(pair, size_bytes, requests, connections):
    pair.target.network.rate_from = lambda source: 1e8
    for _ in range(3):
        assert (await pair.source.replicate(pair.new_tree(size_bytes), of=[("job", 1)])).nodes == ["a", "b"]
    assert (pair.requests, len(pair.connections)) == (3 * requests, connections)


async def test_concurrent_small_trees_share_one_request(pair):
    roots = [pair.new_tree(1_000) for _ in range(4)]
    assert await pair.replicate(*roots, roots[0]) == 5 * [BOTH]
    assert pair.requests == ["bundle"]
    assert all(map(pair.target.store.verify, roots))
    assert pair.target.fetches.bytes_fetched == 4 * 1_002


async def test_tree_that_does_not_fit_fails_alone_and_with_its_reason(pair):
    def make_room(size_bytes):
        if size_bytes > 5_000:
            raise OSError("no room")

    pair.target.space.cleaner.make_room = make_room
    assert await pair.replicate(pair.new_tree(9_000), pair.new_tree(10)) == [(["a"], 2, ["b: no room"]), BOTH]


async def test_bundle_beyond_the_bandwidth_limit_is_not_stored_and_does_not_delay_the_download(pair):
    pair.target._pace = BandwidthLimit(1 / HUNG)
    with pytest.raises(Refused, match="bandwidth_mb"):
        await pair.target.take_bundle(bundles.pack(pair.source.store, [pair.new_tree(1_000)]))
    assert not pair.target.store.held()
    assert pair.target._pace.charge(0) == 0


async def test_tree_that_is_corrupted_in_a_bundle_is_downloaded(pair, monkeypatch):
    monkeypatch.setattr(bundles, "_content", lambda store, tree: bytes(tree.size))
    root = pair.new_tree(1_000)
    assert await pair.replicate(root) == [BOTH]
    assert pair.target.store.verify(root)


@pytest.mark.parametrize(
    ("size_bytes", "requests"), [(1_000, ["holders", "tree"]), (100_000, ["holders", "tree", "parts"])]
)
async def test_downloads_share_one_connection(pair, size_bytes, requests):
    for _ in range(3):
        await pair.target.ensure(pair.new_tree(size_bytes))
    assert (pair.requests, len(pair.connections)) == (3 * requests, 1)


@pytest.mark.parametrize(("rate", "requests"), [(None, stripes.MOST_STRIPES), (1e5, stripes.MOST_STRIPES), (1e8, 1)])
async def test_far_source_sends_in_stripes_unless_it_is_known_to_be_fast(pair, tmp_path, rate, requests):
    pair.target.network.rate_from = lambda source: rate
    folder = folder_of(tmp_path / "tree", **{f"file{number}": os.urandom(2_001) for number in range(600)})
    pair.source.store.add(folder.tree, folder.files, link=False)
    await pair.target.ensure(folder.tree.root)
    assert pair.requests.count("parts") == requests
    assert pair.target.store.verify(folder.tree.root)


async def test_corrupt_content_of_a_small_tree_is_requested_again(pair, monkeypatch):
    monkeypatch.setattr(bundles, "_content", lambda store, tree: b"corrupt")
    root = pair.new_tree(1_000)
    await pair.target.ensure(root)
    assert pair.requests[-1] == "parts"
    assert pair.target.store.verify(root)


@pytest.mark.parametrize(("is_corrupt", "requests"), [(False, ["tree"]), (True, ["tree", "parts"])])
async def test_client_fetches_an_intact_small_tree_in_one_request(pair, tmp_path, monkeypatch, is_corrupt, requests):
    if is_corrupt:
        monkeypatch.setattr(bundles, "_content", lambda store, tree: b"corrupt")
    (address,) = pair.target.addresses(["a"])
    await asyncio.to_thread(land, address, WantedTrees({0: pair.new_tree(1_000)}, tmp_path / "fetched"))
    assert pair.requests == requests
    assert (tmp_path / "fetched/b").read_bytes() == b"1"


async def test_both_ends_observe_the_bytes_of_a_copy(pair, monkeypatch):
    monkeypatch.setattr("p2p.transfer.rates.GAP_SECONDS", HUNG)
    sent, received = [], []
    pair.source.network.observe_transfer = lambda *transfer: sent.append(transfer[:3])
    pair.target.network.observe_transfer = lambda *transfer: received.append(transfer[:3])
    await pair.source.replicate(pair.new_tree(5_000_000))
    assert sent[-1] == received[-1] == ("a", "b", 5_000_001)
