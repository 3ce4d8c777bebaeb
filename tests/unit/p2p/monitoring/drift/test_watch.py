"""When a node sends its report, and for how long the leader believes it."""

from __future__ import annotations

import threading
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from config.settings import build
from coordination.jobs.kinds import Kinds
from p2p.cluster.leader_tracker import KnownLeader
from p2p.cluster.membership.member import State
from p2p.cluster.peer_client import PeerRefused
from p2p.monitoring.drift import watch
from p2p.monitoring.drift.jobs_file import JobsFile
from p2p.monitoring.drift.report import ConfigurationReport
from p2p.monitoring.status.node_info import CODE


@pytest.fixture
def pair(tmp_path):
    """A leader, and a voter with another setting."""
    member = SimpleNamespace(node="n2", state=State.ALIVE, meta={"code": CODE})
    cluster = Mock(members=lambda: [member], names=lambda: ["n2"], pool_nodes=dict)
    cluster.leadership.leader = KnownLeader(1, "n1", "n1:8770")
    cluster.view().config.voters = ("n1", "n2")
    kinds = Kinds.load(None, {})
    dispatcher = Mock(kinds=kinds, definitions=Mock(from_file=kinds, applied=None, unreadable=""), now_ms=lambda: 0)
    call = AsyncMock(side_effect=lambda *request, **_: leader.receive(ConfigurationReport.model_validate(request[-1])))

    def node(name, copies):
        settings = build({"node_id": name, "host": "127.0.0.1", "data_dir": tmp_path, "files": {"copies": copies}})
        return watch.DriftWatch(settings, cluster, dispatcher, Mock(call=call), lambda node: False)

    leader = node("n1", 2)
    return SimpleNamespace(leader=leader, voter=node("n2", 3), member=member, call=call, leadership=cluster.leadership)


async def test_unchanged_report_is_sent_once_in_each_term(pair):
    for term in (1, 2):
        pair.leadership.leader = KnownLeader(term, "n1", "n1:8770")
        assert await pair.leader.status() == {"differences": [], "not_compared": ["n2"]}
        await pair.voter.report_to_leader()
        await pair.voter.report_to_leader()
        assert (pair.call.await_count, list(await pair.leader.alerts())) == (term, ["voters_differ"])


async def test_rejected_report_is_sent_again(pair):
    pair.call.side_effect = PeerRefused(503, "")
    await pair.voter.report_to_leader()
    await pair.voter.report_to_leader()
    assert pair.call.await_count == 2


@pytest.mark.parametrize("change", [{"meta": {"code": "older"}}, {"state": State.DEAD}])
async def test_report_is_void_after_a_rollback_or_the_death_of_its_node(pair, change):
    await pair.voter.report_to_leader()
    vars(pair.member).update(change)
    assert await pair.leader.alerts() == {}


async def test_hanging_file_blocks_one_thread_and_no_alert(pair, monkeypatch):
    await pair.voter.report_to_leader()
    released = threading.Event()
    check = Mock(side_effect=lambda now_ms: released.wait())
    monkeypatch.setattr(JobsFile, "check", check)
    monkeypatch.setattr(watch, "READ_SECONDS", 0.01)
    try:
        for _ in range(3):
            assert list(await pair.leader.alerts()) == ["voters_differ"]
        assert check.call_count <= 1
    finally:
        released.set()
