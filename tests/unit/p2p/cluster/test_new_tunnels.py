"""A node behind NAT is reached in its first seconds, before it has announced its anchors or opened its tunnels."""

# ruff: noqa: F811 - tests take the imported fixture as a parameter
from __future__ import annotations

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest

from config.settings import build
from coordination.clock import SystemClock
from coordination.events import EventBus
from p2p.cluster import cluster as module
from p2p.cluster.cluster import Cluster, ClusterCallbacks
from p2p.cluster.leader_tracker import LeaderTracker
from p2p.cluster.membership import anchors
from p2p.cluster.membership.member import State, first_record
from p2p.cluster.peer_client import PeerClient, PeerRoute
from p2p.cluster.transport import tunnel
from p2p.cluster.transport.streams import NoTunnel
from p2p.raft.storage import Identity
from tests.support.patience import HUNG
from tests.unit.p2p.cluster.transport.endpoints import persist
from tests.unit.p2p.cluster.transport.test_tunnel import ANCHOR, HIDDEN, World, world  # noqa: F401

PREFIX = f"/peer/tunnel/{HIDDEN}"


def record(node, address=None, **changes):
    return replace(first_record(node, "d", "boot", started_ms=0, address=address, cluster="c", meta={}), **changes)


@pytest.fixture
async def known(tmp_path, monkeypatch):
    """The node "a", which has just learned of the outbound-only node."""
    monkeypatch.setattr(module, "NEW_SECONDS", 10 * HUNG)
    monkeypatch.setattr(tunnel, "OPENING_SECONDS", 10 * HUNG)
    cluster = Cluster(
        build({"node_id": ANCHOR, "host": "127.0.0.1", "data_dir": str(tmp_path)}),
        Identity("c", ANCHOR, "d"),
        port=1,
        peers=PeerClient(None),
        leadership=LeaderTracker(),
        bus=EventBus(),
        clock=SystemClock(),
        version="1",
        callbacks=ClusterCallbacks(*[dict] * len(ClusterCallbacks._fields)),
    )
    members = {ANCHOR: cluster.gossip.me, HIDDEN: record(HIDDEN)}
    cluster.gossip.members = lambda: members
    return SimpleNamespace(cluster=cluster, members=members)


@pytest.mark.parametrize("open_tunnel", [False, True])
async def test_new_node_is_reached_through_the_anchors_that_it_will_choose(known, open_tunnel):
    assert known.cluster.routes_to(HIDDEN, open_tunnel=open_tunnel) == [PeerRoute(None, PREFIX)]
    known.members |= {name: record(name, f"{name}:1") for name in "bcdefgh"}
    known.members |= {name: record(name, f"{name}:1", state=State.DEAD) for name in "stuvwxyz"}
    chosen = {None if name == ANCHOR else f"{name}:1" for name in anchors.choose(HIDDEN, "abcdefgh", 3)}
    assert {route.address for route in known.cluster.routes_to(HIDDEN, open_tunnel=open_tunnel)} == chosen


async def test_request_waits_for_the_first_tunnel_of_a_new_node(known, world: World):
    world.near.is_opening = known.cluster.tunnel.is_opening
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(world.hidden.transport, "_resolve", lambda node: None)  # it cannot dial again yet
        world.hidden.transport.newest(ANCHOR, tunnel.CHANNEL).sever()
        await persist(lambda: None, lambda: not world.near.reaches(HIDDEN))
        asking = asyncio.create_task(world.body("/first"))
        await asyncio.sleep(0)
    assert await asking == b"answer to /first"


@pytest.mark.parametrize(
    "change",
    [{"state": State.SUSPECT}, {"state": State.DEAD}, {"state": State.LEFT}, {"via": ("b",)}, "old", "removed"],
)
async def test_request_does_not_wait_for_a_tunnel_that_will_not_open(known, monkeypatch, change):
    asking = asyncio.create_task(known.cluster.tunnel.open(HIDDEN, "GET", "/", timeout=10 * HUNG))
    await asyncio.sleep(0)
    assert not asking.done()
    if change == "old":
        monkeypatch.setattr(module, "NEW_SECONDS", 0)
    elif change == "removed":
        known.cluster.lock_out.nodes = frozenset({HIDDEN})
    else:
        known.members[HIDDEN] = record(HIDDEN, **change)
    with pytest.raises(NoTunnel):
        async with asyncio.timeout(HUNG):
            await asking
    assert known.cluster.routes_to(HIDDEN) == []
