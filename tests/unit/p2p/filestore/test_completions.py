"""A job does not complete on one copy while absent nodes may return."""

from __future__ import annotations

import asyncio
import time
from functools import partial
from types import SimpleNamespace

import pytest

from coordination.http.link import LinkBroken
from p2p.cluster.membership.member import State
from p2p.filestore.node_files import NodeFiles
from tests.support.patience import HUNG
from tests.unit.p2p.filestore.test_node_files import here  # noqa: F401

PATIENCE = 30.0


class Worker:
    """Node n1, whose job has finished. Each try to copy its outputs takes a second, and is followed by a `step`."""

    def __init__(self, node):
        self.node, self.cluster, self.seconds = node, node.cluster, 0
        node.leader.known = []
        self.cluster.known.pop("n2")
        self.cluster.gone_for = 0
        self.cluster.leadership = SimpleNamespace(leader=SimpleNamespace(node="n1"))
        self.cluster.lock_out = SimpleNamespace(nodes=set())
        self.cluster.nodes_with_journal = set
        node.files.completions._monotonic = lambda: self.seconds

    async def finish(self, steps=None):
        async def replicate():
            copies = await self.node.files.replicate(self.node.root)
            self.seconds += 1
            self.cluster.gone_for += 1
            (steps or {}).get(self.seconds, list)()
            return copies

        async with asyncio.timeout(HUNG):
            return await self.node.files.completions.copy(self.node.root, replicate)


@pytest.fixture
def worker(here, quick_retries):  # noqa: F811
    return Worker(here)


@pytest.mark.parametrize("state", [State.SUSPECT, State.DEAD, State.LEFT])
async def test_result_waits_until_a_node_is_back(worker, state):
    worker.cluster.put("n3", state)
    assert await worker.finish({24: partial(worker.cluster.put, "n3")}) == (["n1", "n3"], 2, [])


async def test_result_names_the_absent_node_after_a_bounded_wait_and_the_next_does_not_wait(worker):
    worker.cluster.put("n3", State.DEAD)
    assert (await worker.finish(), worker.seconds) == ((["n1"], 2, ["n3 is away"]), PATIENCE)
    assert (await worker.finish(), worker.seconds) == ((["n1"], 2, ["n3 is away"]), PATIENCE + 1)


async def test_node_that_is_cut_off_waits_for_as_long_as_that_lasts(worker):
    """Such a node suspects no other, so gossip still lists the others as alive."""

    async def unreachable(node, path, body):
        raise LinkBroken(f"{node} cannot be reached")

    def reconnect():
        worker.node.leader.known, files.give = [], give

    files, give = worker.node.files, worker.node.files.give
    worker.node.leader.known, files._ask, files.give = None, unreachable, partial(NodeFiles.give, files)
    files.targets._silent["n3"] = time.monotonic() - 10 * PATIENCE, time.monotonic()
    assert (await worker.finish({100: reconnect})).nodes == ["n1", "n3"]


async def test_restarted_node_waits_for_a_voter_that_gossip_has_not_found_yet(worker):
    worker.cluster.known.pop("n3")
    worker.cluster.nodes_with_journal = lambda: {"n1", "n3"}
    leader = worker.cluster.leadership.leader
    leader.node = None
    steps = {3: partial(setattr, leader, "node", "n3"), 6: partial(worker.cluster.put, "n3")}
    assert (await worker.finish(steps)).nodes == ["n1", "n3"]


@pytest.mark.parametrize("meta", [{"leaving": True}, {"pool": "rented"}, {}], ids=["left", "of a pool", "removed"])
async def test_node_that_will_not_return_causes_no_wait_and_no_warning(worker, meta):
    worker.cluster.put("n3", State.DEAD, **meta)
    worker.cluster.lock_out.nodes = set() if meta else {"n3"}
    assert (await worker.finish(), worker.seconds) == ((["n1"], 1, []), 1)
