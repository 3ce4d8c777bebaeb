"""What a follower's node does when a tree is missing, or its disk is full."""

from __future__ import annotations

import asyncio
import threading
from types import SimpleNamespace

import pytest

from coordination.leader.components import following
from p2p.features.components import followers
from p2p.filestore.keeper import NoRoom
from p2p.system.tasks import cancel_all, spawn
from p2p.transfer.download import Unavailable
from p2p.worker.phases import Phase
from tests.unit.p2p.features.components.test_followed_folder import Follower, Source
from tests.unit.p2p.worker.snapshots.attempt import read

pytestmark = pytest.mark.system


class Node:
    """Stands for the node's files and for the leader."""

    node, peers, run = "n", SimpleNamespace(is_untrusted=False), staticmethod(asyncio.to_thread)

    def __init__(self, store):
        self.store, self.sources, self.is_full, self.tasks, self.asked = store, [], False, set(), asyncio.Event()

    def spawn(self, work, name):
        return spawn(self.tasks, work, name)

    def make_room(self, size):
        if self.is_full:
            raise NoRoom("there is no room")

    async def ensure(self, root):
        if not self.store.has(root):
            raise Unavailable("no node has it")

    async def followed(self, *question):
        self.asked.set()
        return list(self.sources)

    async def round(self):
        for _ in range(2):
            self.asked.clear()
            await self.asked.wait()


async def test_problems_are_warnings_that_keep_the_last_delivery_and_end_by_themselves(tmp_path, monkeypatch):
    for name in ("POLL_SECONDS", "AGAIN_SECONDS"):
        monkeypatch.setattr(followers, name, 0.001)
    source = await asyncio.to_thread(Source, tmp_path)
    for step in (b"1", b"2"):
        await asyncio.to_thread(source.saved, {"model": step})
    first, second = (
        following.Source("a.0", 0, 1, n, one.snapshot.followed["out"].root) for n, one in enumerate(source.snapshots)
    )
    node, follower = Node(source.store), await asyncio.to_thread(Follower, tmp_path, source.store)

    async def seen():
        warnings = follower.job.outcome.follow_warnings["out"]
        return (await asyncio.to_thread(read, follower.out))["model"], [one["message"] for one in warnings]

    try:
        node.sources = [first, following.Source("a.1", 0, 1, 1, "0" * 64)]
        await followers.Followers(node, node, SimpleNamespace(processes=lambda job: [])).before_start(follower.job)
        assert await seen() == (b"1", ["followed files are missing in 'out': no node has it"])
        node.sources, node.is_full = [second], True
        await node.round()
        assert await seen() == (b"1", ["followed files are missing in 'out': there is no room"])
        node.is_full = False
        await node.round()
        assert await seen() == (b"2", [])
        follower.job.phase = Phase.STORING
        await asyncio.gather(*node.tasks)
    finally:
        await cancel_all(node.tasks)


def test_pauses_of_one_job_take_turns(tmp_path):
    """The end of one would resume the job in the middle of the other."""
    job, entered = Follower(tmp_path, None).job, threading.Event()
    hook = followers.Followers(None, None, SimpleNamespace(processes=lambda job: []))

    def pause():
        with hook._folder(job, "other")._paused():
            entered.set()

    with hook._folder(job, "out")._paused():
        (second := threading.Thread(target=pause)).start()
        is_concurrent = entered.wait(0.3)
    second.join()
    assert (is_concurrent, entered.is_set()) == (False, True)
