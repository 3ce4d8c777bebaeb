"""A node exits after an internal error in a part that it cannot do without, so that its supervisor restarts it."""

from __future__ import annotations

import asyncio
import gc
from types import SimpleNamespace

import pytest

from config.settings import build
from p2p.cluster import cluster
from p2p.cluster.bootstrapper import Bootstrapper
from p2p.cluster.membership.member import MembershipError, State
from p2p.cluster.transport import gossip_capabilities
from p2p.cluster.transport.gossip import Gossip
from p2p.node import Node
from p2p.raft import driver
from tests.support.patience import HUNG


def fail(*_):
    raise RuntimeError("a bug")


@pytest.fixture
async def exits(monkeypatch):
    """The codes with which the process would have exited."""
    codes = asyncio.Queue()
    monkeypatch.setattr(driver, "os", SimpleNamespace(**{**vars(driver.os), "_exit": codes.put_nowait}))
    monkeypatch.setattr(driver, "logging", SimpleNamespace(shutdown=lambda: None))
    return codes


@pytest.fixture
async def node(tmp_path, exits):
    settings = {
        "node_id": "n1",
        "host": "127.0.0.1",
        "port": 0,
        "data_dir": tmp_path / "data",
        "log_dir": tmp_path / "logs",
    }
    parts = {"populator": {"enabled": False}, "cluster": {"lost_seconds": 600}}
    made = Node(build(settings | parts), ())
    yield made
    await made.stop()
    gc.unfreeze()


async def assert_exits(exits, caplog, why):
    async with asyncio.timeout(HUNG):
        assert await exits.get() == driver.FATAL_EXIT
    assert f"fatal: {why}" in caplog.text and "RuntimeError: a bug" in caplog.text


async def test_node_exits_when_its_gossip_has_stopped(node, exits, caplog):
    await node.start()
    while node.cluster.gossip._core is None:
        await asyncio.sleep(0)
    node.cluster.gossip._core.step = fail
    with pytest.raises(RuntimeError):
        node.cluster.refresh()
    await assert_exits(exits, caplog, "gossip")


async def test_node_exits_when_it_fails_to_start_its_gossip(node, exits, caplog, monkeypatch):
    monkeypatch.setattr(Gossip, "start", fail)
    await node.start()
    await assert_exits(exits, caplog, "cluster-formation")


async def test_node_whose_name_is_taken_does_not_exit_as_if_it_had_crashed(node, exits, monkeypatch):
    async def displaced(_):
        raise MembershipError("an older process has the node id")

    await node.start()
    monkeypatch.setattr(Bootstrapper, "run", displaced)
    await asyncio.wait([node.cluster._own(node.cluster._join(), "formation")])
    assert exits.empty()


async def test_node_exits_when_its_cluster_maintenance_keeps_failing(node, exits, caplog, monkeypatch):
    monkeypatch.setattr(cluster, "TURN_SECONDS", 0.001)
    await node.start()
    outcomes = iter([False, True] * 20)  # single failures are retried

    async def turn():
        if not next(outcomes, False):
            fail()

    node.cluster._turn = turn
    await assert_exits(exits, caplog, "cluster-autopilot")
    assert list(outcomes) == []


async def test_node_exits_when_it_can_no_longer_notice_a_lost_cluster(node, exits, caplog, monkeypatch):
    monkeypatch.setattr("p2p.node.lost.Silence.verdict", lambda *_, **__: fail())
    await node.start()
    await assert_exits(exits, caplog, "lost-watch")


async def test_error_in_one_fetch_of_capabilities_does_not_stop_the_others():
    class Poster:
        async def get(self, address, *_):
            if address == "bad":
                fail()
            fetched.set()
            return b"\x80"

    meta, fetched = {gossip_capabilities.META_KEY: 1}, asyncio.Event()
    members = {name: SimpleNamespace(node=name, address=name, state=State.ALIVE, meta=meta) for name in ("bad", "good")}
    capabilities = gossip_capabilities.Capabilities(Poster(), members.get, SimpleNamespace(random=lambda: 0))
    for member in members.values():
        capabilities.record_changed(member)
    tasks = [asyncio.create_task(work) for work in (capabilities.run(), fetched.wait())]
    await asyncio.wait(tasks, timeout=HUNG, return_when=asyncio.FIRST_COMPLETED)
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    assert capabilities.known == {"good": {}}
