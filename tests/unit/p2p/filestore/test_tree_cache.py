"""A cached tree is made once per node, and a shared one once per cluster."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.errors import Refused
from coordination.leader.files.cached_trees import MAKES, TURN_MS, WANTS, CacheRequest
from p2p.filestore import tree_cache
from p2p.filestore.tree_cache import Cached, TreeCache, WantedTree
from p2p.transfer.sending.scan import scan
from tests.unit.p2p.filestore.on_threads import CacheLeader, FilesOnThreads


class Node:
    def __init__(self, folder: Path, leader: CacheLeader, name: str) -> None:
        self.folder, self.leader, self.name, self.made = folder / name, leader, name, 0
        self.start()

    def start(self) -> None:
        self.files: Any = FilesOnThreads(self.folder / "files", self.leader, self.name)
        self.cache = TreeCache(self.files)

    def restart(self) -> None:
        self.files.stop()
        self.start()

    async def make(self) -> Cached:
        self.made += 1
        source = self.folder / "source"
        source.write_text(f"{self.name} {self.made}")
        scanned = scan(source)
        self.files.store.add(scanned.tree, scanned.files, link=False)
        return Cached(scanned.tree.root, self.name.encode())

    async def get(self, *, shared: bool = True, **more: Any) -> Cached:
        return await self.cache.get(WantedTree("key", "label", shared, **more), self.make)

    async def making(self, *, shared: bool = True) -> tuple[asyncio.Task[Cached], asyncio.Future[None]]:
        """Starts a call whose `make` has begun, and continues when the future is done."""
        began, gate = asyncio.Event(), asyncio.get_running_loop().create_future()

        async def make() -> Cached:
            began.set()
            await gate
            return await self.make()

        task = asyncio.create_task(self.cache.get(WantedTree("key", "label", shared), make))
        await began.wait()
        return task, gate

    async def waiting(self, make: Any = None, *, shared: bool = True) -> tuple[asyncio.Task[Cached], str]:
        """Starts a call that has to wait, and returns what it waits for."""
        told = asyncio.Queue[str]()
        wanted = WantedTree("key", "label", shared, on_wait=told.put_nowait)
        return asyncio.create_task(self.cache.get(wanted, make or self.make)), await told.get()


@pytest.fixture
async def nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[list[Node]]:
    monkeypatch.setattr(tree_cache, "POLL_SECONDS", 0.001)
    leader = CacheLeader()
    nodes = [Node(tmp_path, leader, name) for name in ("n1", "n2", "n3")]
    yield nodes
    for node in nodes:
        node.files.stop()


async def test_entry_outlasts_a_restart_and_its_tree_cannot_be_dropped(nodes):
    n1 = nodes[0]
    found = await asyncio.gather(*(n1.get(shared=False) for _ in range(5)))
    n1.restart()
    assert not n1.files.store.drop(found[0].root)
    assert {*found, await n1.get(shared=False)} == {found[0]}
    assert n1.made == 1


async def test_partly_written_entry_is_made_again(nodes):
    n1 = nodes[0]
    await n1.get(shared=False)
    (file,) = (n1.folder / "files/cache").iterdir()
    file.write_bytes(file.read_bytes()[:20])
    n1.restart()
    await n1.get(shared=False)
    assert n1.made == 2


@pytest.mark.parametrize("other_node", [False, True])
@pytest.mark.parametrize("cancelled", [False, True])
async def test_next_waiter_makes_the_entry_if_the_maker_does_not(nodes, other_node, cancelled):
    first, gate = await nodes[0].making(shared=other_node)
    second, _ = await nodes[other_node].waiting(shared=other_node)
    first.cancel() if cancelled else gate.set_exception(OSError("no network"))
    assert nodes[other_node].files.store.has((await second).root)
    await asyncio.gather(first, return_exceptions=True)
    assert sum(node.made for node in nodes) == 1


async def test_one_node_makes_a_shared_entry_and_the_others_wait_and_copy_it(nodes):
    first, gate = await nodes[0].making()
    waiters = [await node.waiting() for node in (nodes[1], nodes[1], nodes[2])]
    assert {what for _, what in waiters} == {"waiting for node n1 to prepare its label"}
    gate.set_result(None)
    (cached,) = set(await asyncio.gather(first, *(task for task, _ in waiters)))
    assert [(node.made, node.files.store.has(cached.root)) for node in nodes] == [(1, True), (0, True), (0, True)]


async def test_rejected_entry_is_not_downloaded(nodes):
    theirs = await nodes[0].get()
    ours = await nodes[1].get(accept=lambda cached: cached.note == b"n2")
    assert not nodes[1].files.store.has(theirs.root)
    assert await nodes[2].get(accept=lambda cached: cached.note == b"n2") == ours


async def test_entry_that_is_not_shared_is_not_offered(nodes):
    await nodes[0].get(shared=False, tag="tag")
    await nodes[0].files.cache_reports.send()
    assert nodes[0].leader.files.cached.has_tag("n1", "tag")
    assert (await nodes[1].get()).note == b"n2"


async def test_node_that_cannot_make_an_entry_takes_that_of_a_waiting_node(nodes):
    offline, gate = await nodes[0].making()
    online, _ = await nodes[1].waiting()
    gate.set_exception(OSError("no network"))
    assert await offline == await online


async def test_each_node_raises_its_own_error_if_all_fail(nodes):
    async def fail() -> Cached:
        raise OSError("second")

    first, gate = await nodes[0].making()
    second, _ = await nodes[1].waiting(fail)
    gate.set_exception(OSError("first"))
    assert list(map(str, await asyncio.gather(first, second, return_exceptions=True))) == ["first", "second"]


@pytest.mark.parametrize("noticed", [False, True])
async def test_maker_that_dies_frees_the_key(nodes, noticed):
    leader = nodes[0].leader
    await leader.cache_turn(CacheRequest("gone", "key", WANTS))
    task, what = await nodes[0].waiting()
    assert "gone" in what
    if noticed:
        leader.files.away = {"gone"}
    else:
        leader.now_ms += TURN_MS
    assert (await task).note == b"n1"


async def test_new_leader_learns_of_entries_and_makers(nodes):
    leader, cached = nodes[0].leader, await nodes[0].get()
    leader.change()
    await nodes[0].files.cache_reports.send()
    assert await nodes[1].get() == cached
    await leader.cache_turn(CacheRequest("n1", "other", MAKES))
    assert (await leader.cache_turn(CacheRequest("n2", "other", WANTS))).maker == "n1"


async def polled(leader):
    """Returns when the waiting node has acted on the response to a new request, and still waits."""
    leader.asked = asyncio.Queue()
    assert [(await leader.asked.get()).state for _ in range(2)] == [WANTS, WANTS]


async def test_waiter_does_not_begin_a_second_build_during_an_election(nodes, monkeypatch):
    monkeypatch.setattr(tree_cache, "RENEW_SECONDS", 3600)
    leader, (first, gate) = nodes[0].leader, await nodes[0].making()
    second, _ = await nodes[1].waiting()
    leader.refusal = Refused(503, "no leader")
    await polled(leader)
    leader.change()
    leader.refusal, leader.expected = None, ["n1", "n2"]
    await polled(leader)
    await nodes[0].files.cache_reports.send()
    await polled(leader)
    gate.set_result(None)
    assert await first == await second


async def test_copy_from_a_node_that_has_gone_silent_is_given_up(nodes, monkeypatch):
    monkeypatch.setattr(tree_cache, "STALLED_SECONDS", 0)
    await nodes[0].get()
    files = nodes[1].files
    files.others, files.ensure = list, lambda root, hints: asyncio.Event().wait()
    assert (await nodes[1].get()).note == b"n2"


async def test_copy_shows_its_progress(nodes):
    cached, files, told = await nodes[0].get(), nodes[1].files, asyncio.Queue()
    files.ensure, files.fetches.left[cached.root] = lambda root, hints: asyncio.Event().wait(), 830_000_000
    copying = asyncio.create_task(nodes[1].get(on_wait=told.put_nowait))
    assert [await told.get(), await told.get()][1] == "copying its label from node n1, 830.0 MB left"
    copying.cancel()
    await asyncio.gather(copying, return_exceptions=True)


async def test_node_makes_the_entry_itself_without_a_leader(nodes, monkeypatch):
    monkeypatch.setattr(tree_cache, "LEADERLESS_SECONDS", 0)
    await nodes[0].get()
    nodes[0].leader.refusal = Refused(503, "no")
    assert (await nodes[1].get()).note == b"n2"


async def test_entry_is_made_if_the_offered_tree_is_gone(nodes):
    cached = await nodes[0].get()
    nodes[0].files.store.lose([nodes[0].files.store.tree(cached.root).entries[0].object])
    assert (await nodes[1].get()).note == b"n2"
