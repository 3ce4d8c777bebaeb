"""Real network faults: a leader cut off from its majority, one-way loss, and dropped or reordered packets. Acknowledged
writes survive, and a connected majority has a leader.

Each node has a network namespace, and all packets pass through the switch in `netns`. Needs root.
"""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from tests.cluster import netns
from tests.cluster.histories import Clients, check
from tests.support.nodes import ClusterProcesses, wait_until

JOB = {"command": ["true"], "requires": {"cpus": 900}}


@pytest.fixture(scope="module")
def namespaces(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[ClusterProcesses, netns.Net]]:
    if why := netns.why_not():
        pytest.skip(why)
    with netns.networked(tmp_path_factory.mktemp("net"), 3) as (cluster, net):
        cluster.start(voters=3)
        yield cluster, net


@pytest.fixture
def cluster(namespaces: tuple[ClusterProcesses, netns.Net]) -> ClusterProcesses:
    """Three voters, each in its own namespace."""
    namespaces[0].wait_voters(3)
    return namespaces[0]


@pytest.fixture
def net(namespaces: tuple[ClusterProcesses, netns.Net]) -> Iterator[netns.Net]:
    """The network, which is healed after each test."""
    yield namespaces[1]
    namespaces[1].heal()


def test_minority_leader_acknowledges_nothing_and_the_majority_continues(
    cluster: ClusterProcesses, net: netns.Net
) -> None:
    leader = cluster.leader()
    with Clients(cluster.all, seed=1) as clients:
        clients.wait_acks()
        net.split([leader.node_id], [node.node_id for node in cluster.followers()])
        cut = time.monotonic()
        clients.wait_acks(since=cut)
        assert leader.node_id not in [ack.via for ack in clients.acks if ack.asked > cut]
        wait_until(lambda: leader.status().get("role") == "follower")
        status, problem = leader.request("POST", "/jobs", JOB, headers={"X-P2P-Deadline-Ms": "500"})
        assert status == 503, problem
        net.heal()
        cluster.wait_voters(3)
        clients.wait_acks()
    check(clients, cluster)


@pytest.mark.parametrize("direction", ["cannot send", "cannot hear"])
def test_leader_with_one_way_connectivity_is_replaced(
    cluster: ClusterProcesses, net: netns.Net, direction: str
) -> None:
    leader, rest = cluster.leader(), cluster.followers()
    pairs = [(leader.node_id, other.node_id) for other in rest]
    with Clients(rest, seed=3) as clients:
        clients.wait_acks()
        net.cut(*(pairs if direction == "cannot send" else [(b, a) for a, b in pairs]))
        cluster.leader(other_than=leader)
        clients.wait_acks()
        wait_until(lambda: leader.status().get("role") == "follower")
        net.heal()
        cluster.wait_voters(3)
        clients.wait_acks()
    check(clients, cluster)


@pytest.mark.campaign("variants")
def test_packet_loss_and_reordering_lose_no_writes(cluster: ClusterProcesses, net: netns.Net) -> None:
    with Clients(cluster.all, seed=6) as clients:
        net.shape(delay=0.005, jitter=0.03, loss=0.02, reorder=True)
        clients.wait_acks(20)
        net.heal()
        clients.wait_acks()
    check(clients, cluster)
