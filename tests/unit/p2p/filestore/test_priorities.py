"""Which of a node's transfers uses its link, and how a transfer stops when its caller or its tree has gone."""

from __future__ import annotations

import asyncio
import threading
from contextlib import ExitStack

import pytest

from p2p.filestore.fetching import fetches
from p2p.filestore.fetching.fetches import Fetches
from p2p.filestore.fetching.priorities import Priority
from p2p.filestore.storing.store import Store
from p2p.transfer.content import CHUNK_BYTES
from p2p.transfer.download import BandwidthLimit
from tests.support.patience import HUNG
from tests.unit.p2p.filestore.test_node_files import here  # noqa: F401
from tests.unit.p2p.transfer.sources import serving


class Receiver:
    """Fetches `urgent`, whose source stops after one part until `go_on` is set, and `other`."""

    def __init__(self, folder, urgent, other, monkeypatch):
        self.urgent, self.other, self.go_on, self.paused = urgent, other, threading.Event(), threading.Event()
        self.store = Store(folder / "ours")
        self.fetches = Fetches(self.store, BandwidthLimit(), sources=self._sources, make_room=int, on_arrival=int)
        is_asked, turn = threading.Event(), Fetches._turn

        def send(source, number, data):
            is_asked.set()
            assert not number or self.go_on.wait(HUNG)
            return data

        urgent.send, self.is_asked = send, is_asked
        monkeypatch.setattr(Fetches, "_turn", lambda *asked: turn(*asked) or self.paused.set())

    async def _sources(self, fetch):
        return [source.address for source in (self.urgent, self.other) if source.tree.root == fetch.root]

    def fetch(self, source, priority):
        return asyncio.create_task(self.fetches.wait(self.fetches.begin(source.tree.root, ()), priority))

    async def pause_other(self, priority):
        waiting = [self.fetch(self.urgent, Priority.NORMAL)]
        assert await asyncio.to_thread(self.is_asked.wait, HUNG)
        waiting.append(self.fetch(self.other, priority))
        assert await asyncio.to_thread(self.paused.wait, HUNG)
        return waiting


@pytest.fixture
async def node(tmp_path, monkeypatch):
    monkeypatch.setattr(fetches, "ACTIVE_SECONDS", 10 * HUNG)
    monkeypatch.setattr(fetches, "TURN_SECONDS", 10 * HUNG)
    monkeypatch.setattr(fetches, "PATIENCE_SECONDS", 0.0)
    with ExitStack() as stack:
        two = [
            stack.enter_context(serving(tmp_path / name, {"a": a * CHUNK_BYTES + b * CHUNK_BYTES}))
            for name, a, b in (("urgent", b"a", b"b"), ("other", b"c", b"d"))
        ]
        made = Receiver(tmp_path, *two, monkeypatch)
        yield made
        made.go_on.set()
        await made.fetches.stop()


async def test_repair_pauses_until_the_restore_is_complete(node):
    waiting = await node.pause_other(Priority.REPAIR)
    assert not any("parts" in path for path in node.other.asked)
    node.go_on.set()
    await asyncio.gather(*waiting)
    assert sorted(node.other.sent) == [0, 1]


async def test_joined_fetch_takes_the_highest_priority(node):
    restore, repair = await node.pause_other(Priority.REPAIR)
    await asyncio.gather(repair, node.fetch(node.other, Priority.NORMAL))
    assert not restore.done()


@pytest.mark.parametrize("limit", ["ACTIVE_SECONDS", "TURN_SECONDS"])
async def test_repair_continues_beside_a_stalled_or_endless_restore(node, monkeypatch, limit):
    restore, repair = await node.pause_other(Priority.REPAIR)
    monkeypatch.setattr(fetches, limit, 0.01)
    await repair
    assert not restore.done()


async def test_first_copy_does_not_pause_for_a_slow_input(node):
    slow = node.fetch(node.urgent, Priority.NORMAL)
    assert await asyncio.to_thread(node.is_asked.wait, HUNG)
    await asyncio.wait_for(node.fetch(node.other, Priority.NORMAL), HUNG)
    assert not slow.done() and not node.paused.is_set()


async def test_small_trees_do_not_use_up_the_turn_of_a_paused_repair(node, tmp_path):
    await node.pause_other(Priority.REPAIR)
    turn_at = node.fetches._turn_at
    with serving(tmp_path / "log", {"log": b"a line"}) as node.other:
        await asyncio.wait_for(node.fetch(node.other, Priority.REPAIR), HUNG)
    assert node.fetches._turn_at == turn_at


@pytest.mark.parametrize(("priority", "continues"), [(Priority.NORMAL, False), (None, True)])
async def test_fetch_stops_when_the_polling_node_disconnects(here, priority, continues):  # noqa: F811
    """A client names no priority, and may disconnect between its polls."""
    here.files.fetches._sources = lambda fetch: asyncio.Event().wait()
    await here.files.hold("0" * 64, None, priority, lambda: True)
    assert bool(here.files.fetches.left) == continues


async def test_replicate_returns_when_the_tree_is_given_up(here, monkeypatch):  # noqa: F811
    del here.files.give
    asked = []

    def post(links, addresses, path, body):
        asked.append(links)
        here.files.store.drop(here.root)
        links.wait(2 * HUNG)

    monkeypatch.setattr("p2p.system.tasks.LOOK_SECONDS", 0.01)
    here.files._post = post
    copies = await asyncio.wait_for(here.files.replicate(here.root), HUNG)
    assert copies == ([], 2, ["n1 no longer has these files"])
    assert [links.ended for links in asked] == [True]
