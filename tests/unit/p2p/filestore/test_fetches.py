"""All waiters for a tree share one fetch. These tests cover when it continues and when it stops."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

import pytest

from coordination.http.link import Address
from p2p.filestore.fetching import fetches
from p2p.filestore.fetching.fetches import Fetches, TreeFetch
from p2p.filestore.storing.store import Store
from p2p.transfer import download
from p2p.transfer.download import BandwidthLimit
from tests.support.patience import HUNG
from tests.unit.p2p.transfer.sources import Source, sources


class FetchingNode:
    """A node, and two others that hold a tree. `ways` lists the sources that are currently available."""

    def __init__(self, folder: Path, others: list[Source]) -> None:
        self.others, self.root = others, others[0].tree.root
        self.ways: list[Address] = []
        self.asked, self.arrived = asyncio.Event(), 0
        self.store = Store(folder / "ours")
        self.fetches = Fetches(
            self.store,
            BandwidthLimit(),
            sources=self._sources,
            make_room=lambda size: None,
            on_arrival=self._on_arrival,
        )

    async def _sources(self, fetch: TreeFetch) -> Sequence[Address]:
        self.asked.set()
        return self.ways

    def _on_arrival(self) -> None:
        self.arrived += 1


@pytest.fixture
async def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[FetchingNode]:
    monkeypatch.setattr(fetches, "AGAIN_SECONDS", 0.01)
    monkeypatch.setattr(download, "PAUSE_SECONDS", 0.001)
    with sources(tmp_path, "a", "b") as others:
        made = FetchingNode(tmp_path, others)
        yield made
        await made.fetches.stop()


async def test_tree_is_fetched_once_a_source_is_available(node: FetchingNode) -> None:
    both = [asyncio.create_task(node.fetches.wait(node.fetches.begin(node.root, ()))) for _ in range(2)]
    await node.asked.wait()
    node.ways = [node.others[0].address]
    await asyncio.wait_for(asyncio.gather(*both), HUNG)
    assert node.store.has(node.root)
    assert node.arrived == 1
    assert node.fetches.bytes_fetched == node.others[0].tree.size


async def test_fetch_continues_while_it_makes_progress(node: FetchingNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """The source disconnects after each part, which fails the download each time."""
    monkeypatch.setattr(fetches, "PATIENCE_SECONDS", 0.0)
    monkeypatch.setattr(download, "TRIES", 1)
    source = node.others[0]

    def one(source: Source, number: int, data: bytes) -> bytes:
        if source.sent and source.sent[-1] == number - 1:
            source.sent.append(-9)
            raise ConnectionError
        return data

    source.send, node.ways = one, [source.address]
    await asyncio.wait_for(node.fetches.wait(node.fetches.begin(node.root, ())), HUNG)
    assert node.store.has(node.root)
    assert -9 in source.sent


async def test_fetch_is_cancelled_with_its_last_waiter(node: FetchingNode) -> None:
    source = node.others[0]
    source.send, node.ways = Source.hang, [source.address]
    fetch = node.fetches.begin(node.root, ())
    waiting = [asyncio.create_task(node.fetches.wait(fetch)) for _ in range(2)]
    await node.asked.wait()
    waiting[0].cancel()
    await asyncio.wait([waiting[0]])
    await asyncio.sleep(0)
    assert not fetch.task.done(), "one waiter remains"
    waiting[1].cancel()
    await asyncio.wait([waiting[1], fetch.task], timeout=HUNG)
    assert fetch.task.cancelled()
    assert fetch.links.ended


async def test_download_from_a_far_node_moves_to_a_new_holder_nearby(node: FetchingNode, monkeypatch) -> None:
    monkeypatch.setattr(fetches, "NEARER_SECONDS", 0.01)
    monkeypatch.setattr("coordination.http.link.SILENCE_SECONDS", 10 * HUNG)
    monkeypatch.setattr(fetches.slowness, "needs_stripes", lambda network, source: False)
    far, near = node.others

    async def holders(root):
        if node.store.arriving(root).is_missing(0):
            return [far.name]
        node.ways = [far.address, near.address]
        return [far.name, near.name]

    far.send = lambda source, number, data: source.hang() if number else data
    node.ways = [far.address]
    node.fetches._holders = holders
    node.fetches._network.observe_round_trip(far.name, 0.2)
    await asyncio.wait_for(node.fetches.wait(node.fetches.begin(node.root, ())), HUNG)
    assert 0 not in near.sent, "what has arrived is kept"
