"""Real networks that break: a leader cut off from its majority, one direction lost, packets lost and out of order. What
is acknowledged stays, and a majority that is connected has a leader.

Each node has a network namespace and every packet passes through a switch of ours, see `netns`. Needs root. All of it
is a campaign: tests/simulation cuts in every way, and to its peers a node that is frozen is one that is cut off, see
test_cluster_failover.py and test_cluster_voters.py.
"""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from tests.cluster import netns
from tests.cluster.histories import Clients, check
from tests.support.nodes import ClusterProcesses, wait_until

pytestmark = pytest.mark.campaign("crashes")
JOB = {"command": ["true"], "requires": {"cpus": 900}}


@pytest.fixture(scope="module")
def boxes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[ClusterProcesses, netns.Net]]:
    if why := netns.why_not():
        pytest.skip(why)
    with netns.networked(tmp_path_factory.mktemp("net"), 3) as (cluster, net):
        cluster.start(voters=3)
        yield cluster, net


@pytest.fixture
def cluster(boxes: tuple[ClusterProcesses, netns.Net]) -> ClusterProcesses:
    """Three voters, each in a box of its own."""
    boxes[0].wait_voters(3)
    return boxes[0]


@pytest.fixture
def net(boxes: tuple[ClusterProcesses, netns.Net]) -> Iterator[netns.Net]:
    """They hear each other again after every test."""
    yield boxes[1]
    boxes[1].heal()


def test_a_leader_in_the_minority_acknowledges_nothing_and_the_majority_goes_on(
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
def test_a_leader_that_works_in_one_direction_only_is_replaced(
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


def test_a_lossy_line_that_reorders_loses_nothing(cluster: ClusterProcesses, net: netns.Net) -> None:
    with Clients(cluster.all, seed=6) as clients:
        net.shape(delay=0.005, jitter=0.03, loss=0.02, reorder=True)
        clients.wait_acks(50)
        net.heal()
        clients.wait_acks()
    check(clients, cluster)
