"""The lifecycle of `p2p.cluster.cluster` on a single node, which founds a cluster and leads it."""

from __future__ import annotations

import asyncio
from concurrent.futures import Future
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from config.settings import build
from coordination.clock import SystemClock
from coordination.events import EventBus
from p2p.cluster import cluster as module
from p2p.cluster.cluster import WISH, Cluster, ClusterCallbacks
from p2p.cluster.leader_tracker import LeaderTracker
from p2p.cluster.peer_client import PeerClient
from p2p.raft.effects import Config, RoleChanged
from p2p.raft.storage import Identity
from p2p.system.ids import ClusterId, DiskId, NodeId, Term
from tests.support.patience import HUNG


class Replica:
    """The replica of a lone voter, which leads as soon as it has founded its cluster."""

    def __init__(self) -> None:
        self.view = SimpleNamespace(
            config=Config(), term=Term(1), followers=(), last_index=0, commit_index=0, leader=None, contact=0.0
        )

    def found(self, cluster: ClusterId, config: Config) -> Future[None]:
        self.view.config = config
        (self.view.leader,) = config.voters
        done: Future[None] = Future()
        done.set_result(None)
        return done


async def test_single_node_founds_a_cluster_and_leads_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "TURN_SECONDS", 0.001)
    leads: asyncio.Queue[bool] = asyncio.Queue()
    peers, driver = PeerClient(None), Replica()
    cluster = Cluster(
        build({"node_id": "a", "host": "127.0.0.1", "data_dir": str(tmp_path)}),
        Identity(ClusterId(""), NodeId("a"), DiskId("d")),
        port=1,
        peers=peers,
        leadership=LeaderTracker(),
        bus=EventBus(),
        clock=SystemClock(),
        version="1",
        callbacks=ClusterCallbacks(
            lambda: leads.put(True),
            lambda: leads.put(False),
            lambda: {"zone": "z"},
            dict,
            lambda *_: None,
            pytest.fail,
            pytest.fail,
        ),
    )
    assert cluster.waiting_for == "querying its peers"
    replica: Any = driver
    await cluster.start(replica)
    async with asyncio.timeout(HUNG):
        while not cluster.cluster or cluster.waiting_for is not None:
            await asyncio.sleep(0)
        cluster.role_changed(RoleChanged("leader", Term(1), cluster.me, True, "alone"))
        assert await leads.get() is True
        while (await cluster.voters())["autopilot"] == "not leading":
            await asyncio.sleep(0.001)
    assert cluster.is_sole_voter() and cluster.has_copy()
    assert cluster.hello()["cluster"] == cluster.cluster
    assert cluster.gossip.me.meta["copy"] is True and cluster.gossip.me.meta["zone"] == "z"
    body = await cluster.voters()
    assert list(body)[:2] == ["cluster", "leader"] and body["leader"] == "a"
    assert [(row["node"], row["leads"]) for row in body["voters"]] == [("a", True)]
    await cluster._set_wish(cluster.members()[0], True)
    assert (tmp_path / WISH).read_text() == "vote" and cluster.gossip.me.meta["voter"] is True
    cluster.role_changed(RoleChanged("follower", Term(2), None, False, "deposed"))
    async with asyncio.timeout(HUNG):
        assert await leads.get() is False
    await cluster.stop()
