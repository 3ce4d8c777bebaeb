"""Diagnostics for nodes that are down, run different code or are not allowed to join."""

from __future__ import annotations

import socket
from typing import Any

import pytest

from p2p.cluster.membership.member import Member, State, first_record
from p2p.cluster.peer_client import PeerClient
from p2p.cluster.refused_nodes import ASKER, CLOCK, FORGOTTEN_SECONDS, MOST, SPEAKS, RefusedNodes
from p2p.monitoring.alerting.detectors import dead_nodes
from p2p.monitoring.alerting.detectors.dead_nodes import DeadNodeProbe, DeathKind
from p2p.monitoring.alerting.detectors.odd_nodes import other_code
from p2p.system.ids import DiskId, NodeId
from tests.support.ports import free_port


def member(node: str, *, address: str = "h:1", state: State = State.ALIVE, **meta: Any) -> Member:
    return first_record(NodeId(node), DiskId("d"), "b", started_ms=1, address=address, meta=meta).as_(state)


async def test_frozen_process_is_distinguished_from_an_exited_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dead_nodes, "PROBE_SECONDS", 0.2)
    peers = PeerClient(None)
    await peers.start()
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        # The kernel accepts connections for this socket, which never reads them.
        there, gone = f"127.0.0.1:{frozen.getsockname()[1]}", f"127.0.0.1:{free_port()}"
        signs = DeadNodeProbe(peers)
        dead = [member("f", address=there, state=State.DEAD), member("e", address=gone, state=State.DEAD), member("a")]
        await signs.look(dead)
        assert signs.how == {("f", "b"): DeathKind.FROZEN, ("e", "b"): DeathKind.ENDED}
        await signs.look([member("f")])
        assert signs.how == {}
    await peers.stop()


def test_nodes_with_other_code_are_named_but_not_those_of_another_version() -> None:
    same = [member(f"n{i}", version="1", code="aa") for i in range(3)]
    assert other_code([*same, member("n9", version="2", code="bb"), member("old", version="1")]) == ""
    assert other_code([*same, member("gone", version="1", code="bb", state=State.DEAD)]) == ""
    assert other_code([*same, member("n4", version="1", code="bb")]).startswith(
        "n4 runs different code from the other nodes"
    )


def test_rejected_node_is_listed_with_the_reason_while_it_retries() -> None:
    now = 0.0
    refused = RefusedNodes(NodeId("n1"), monotonic=lambda: now)

    def asks(node: str, *, ahead_ms: int = 0, protocol: int = 1) -> None:
        headers = {ASKER: node, CLOCK: str(10**12 + ahead_ms), SPEAKS: str(protocol)}
        refused.judge(headers, time_ms=10**12, most_skew_seconds=30, protocol=1)

    asks("n2", ahead_ms=-300_000)
    asks("n3", protocol=2)
    asks("n4")
    asks("<script>", protocol=2)
    refused.judge({ASKER: "n5", CLOCK: "٣", SPEAKS: "x"}, time_ms=0, most_skew_seconds=30, protocol=1)
    assert refused.standing() == {
        "n2": "its clock is 300 s behind that of n1. Set it there: sudo timedatectl set-ntp true",
        "n3": "it speaks protocol 2, this cluster 1. Run the same version on it",
    }
    asks("n2")
    assert list(refused.standing()) == ["n3"]
    for i in range(2 * MOST):
        asks(f"m{i}", protocol=2)
    assert len(refused.standing()) == MOST
    now += FORGOTTEN_SECONDS + 1
    assert refused.standing() == {}
