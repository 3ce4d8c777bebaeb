"""What a follower's node does when a tree is missing or slow, or its disk is full."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from coordination.leader.components.following import FollowerNews
from p2p.features.components.delivery import followers
from p2p.filestore.freeing.cleaner import NoRoom
from p2p.snapshots.writers import JobWriters
from p2p.system.tasks import cancel_all, spawn
from p2p.transfer.download import Unavailable
from p2p.worker.attempt.phases import Phase
from tests.support.patience import HUNG
from tests.unit.p2p.snapshots.attempt import read

pytestmark = pytest.mark.system
MISSING = "0" * 64
SLOW = "1" * 64


class Node:
    """Stands for the node's files and for the leader."""

    node, peers, run = "n", SimpleNamespace(is_untrusted=False), staticmethod(asyncio.to_thread)

    def __init__(self, follower):
        self._follower = follower
        self.store = follower.store
        self.offers = []
        self.is_full = self.must_wait = False
        self.tasks = set()
        self.kills = asyncio.Queue()
        self._asked = asyncio.Event()

    def spawn(self, work, name):
        return spawn(self.tasks, work, name)

    def make_room(self, size):
        if self.is_full:
            raise NoRoom("there is no room")

    async def ensure(self, root, hints):
        if root == SLOW:
            await asyncio.Event().wait()
        if root == MISSING:
            raise Unavailable("no node has it")

    async def editions(self, node, poll):
        self._asked.set()
        new = [offer for offer in self.offers if poll.has.get(offer.name) != offer.serial]
        return FollowerNews(new, must_wait=self.must_wait)

    async def kill(self, job, cause, error):
        self.kills.put_nowait((cause, error))

    def start(self):
        hook = followers.Followers(
            self,
            self,
            SimpleNamespace(members=lambda job: JobWriters(list), writers=lambda job: JobWriters(list)),
            self.kill,
        )
        return self.spawn(hook.before_start(self._follower.job), "start")

    async def state(self):
        warnings = self._follower.job.following.warnings.get("out", ())
        files = await asyncio.to_thread(read, self._follower.out)
        return files.get("model"), "".join(warning["message"].partition(": ")[2] for warning in warnings)

    async def reaches(self, *state):
        while await self.state() != state:
            self._asked.clear()
            await self._asked.wait()


@pytest.fixture
def offers(source):
    for step in (b"1", b"2"):
        source.saved({"model": step})
    return source.offer(-2), source.offer(-1)


@pytest.fixture
async def node(monkeypatch, follower):
    for name in ("POLL_SECONDS", "AGAIN_SECONDS"):
        monkeypatch.setattr(followers, name, 0.001)
    node = Node(follower)
    yield node
    await cancel_all(node.tasks)


async def test_problems_are_warnings_that_keep_the_last_delivery_and_end_by_themselves(node, follower, offers):
    node.offers = [offers[0], offers[0]._replace(job="a.1", roots=[MISSING])]
    await node.start()
    assert await node.state() == (b"1", "no node has it")
    node.offers = [offers[1]]
    node.is_full = True
    await node.reaches(b"1", "there is no room")
    node.is_full = False
    await node.reaches(b"2", "")
    follower.job.phase = Phase.STORING
    await asyncio.gather(*node.tasks)


async def test_slow_download_is_named_and_delays_no_other_source(monkeypatch, node, offers):
    monkeypatch.setattr(followers, "LATE_SECONDS", 0)
    await node.start()
    node.offers = [offers[0]._replace(job="a.1", roots=[SLOW], largest="'out/large'"), offers[1]]
    await node.reaches(b"2", "'out/large' is still being downloaded")
    assert await node.state() == (b"2", "'out/large' is still being downloaded")


async def test_start_waits_for_the_edition_that_the_leader_calls_current(node, offers):
    node.offers = [offers[0]]
    node.must_wait = True
    starting = node.start()
    await node.reaches(b"1", "")
    node.offers = [offers[1]]
    node.must_wait = False
    assert not starting.done()
    await starting
    assert await node.state() == (b"2", "")


async def test_follower_is_killed_before_it_gets_a_repetition_under_another_name(node, source, follower):
    source.saved({"game-a1.gz": b"1"})
    node.offers = [source.offer()]
    await node.start()
    source = source.resumed()
    source.saved({"game-b2.gz": b"again"})
    node.offers = [source.offer()]
    cause, error = await asyncio.wait_for(node.kills.get(), HUNG)
    assert (cause, list(read(follower.out))) == ("source_went_back", ["game-a1.gz"])
    assert "before it wrote 'game-a1.gz'" in error
