"""Up to thirty real cores on a virtual clock, with message loss, partitions and paused processes.

The seed is part of the test id, and P2P_CAMPAIGN=N runs N seeds. Invariants are checked during each run.
"""

from __future__ import annotations

import os
import random
from collections import Counter

import pytest

from p2p.cluster.membership.config import MembershipConfig
from p2p.cluster.membership.core import MembershipCore
from p2p.cluster.membership.events import Changed, Conflict, Effect, JoinThrough, Leave, SetMeta, Updated
from p2p.cluster.membership.hint import LeaderHint
from p2p.cluster.membership.member import State
from p2p.system.ids import NodeId
from tests.support.in_memory.simulated_gossip import Network
from tests.unit.p2p.cluster.membership.driving import cluster_of, record

LONG = pytest.mark.campaign("simulation")
SEEDS = range(1, 1 + (int(os.environ.get("P2P_CAMPAIGN", "0")) or 1))


class Deaths:
    """Records which node declared which member dead, and when."""

    def __init__(self) -> None:
        self.seen: dict[NodeId, dict[NodeId, float]] = {}

    def __call__(self, node: NodeId, effect: Effect, now: float) -> None:
        if isinstance(effect, Changed) and effect.member.state is State.DEAD:
            self.seen.setdefault(effect.member.node, {}).setdefault(node, now)


def digests(net: Network) -> set[bytes]:
    return {host.core.digest for host in net.hosts.values() if host.alive}


def believed(net: Network, about: str) -> set[State]:
    node = NodeId(about)
    return {host.core.members[node].state for name, host in net.hosts.items() if host.alive and name != node}


def disturb(net: Network, draw: random.Random, names: list[str]) -> None:
    """Makes the nodes alternate between pausing and running, for 1 to 5 s each."""
    for name in names:
        net.disturb(NodeId(name), lambda: (draw.uniform(1.0, 5.0), draw.uniform(1.0, 5.0)))


@pytest.mark.parametrize("seed", SEEDS)
def test_healthy_cluster_converges_without_false_deaths(seed: int) -> None:
    deaths = Deaths()
    net = cluster_of(30, seed=seed, outbound=[7, 8], watch=deaths)
    net.run(60.0)
    assert not deaths.seen and len(digests(net)) == 1
    assert not any(host.core.health.score for host in net.hosts.values())


@pytest.mark.parametrize("seed", SEEDS)
def test_a_death_is_known_everywhere_within_the_published_time(seed: int) -> None:
    deaths = Deaths()
    net = cluster_of(30, seed=seed, outbound=[7], watch=deaths)
    net.run(20.0)
    for victim in ("n3", "n7"):
        net.kill(NodeId(victim))
    net.run(50.0)
    assert set(deaths.seen) == {"n3", "n7"}
    for seen in deaths.seen.values():
        assert len(seen) == 28 and max(seen.values()) - 20.0 < 17.0
        assert max(seen.values()) - min(seen.values()) < 2.0


@pytest.mark.parametrize("seed", SEEDS)
def test_pauses_and_message_loss_cause_no_false_deaths(seed: int) -> None:
    """5% of the members repeatedly pause for 1 to 5 s, and 2% of all exchanges are lost."""
    deaths = Deaths()
    net = cluster_of(20, seed=seed, watch=deaths, loss=0.02)
    disturb(net, random.Random(seed), ["n1"])
    net.run(90.0)
    assert not deaths.seen


@pytest.mark.parametrize("seed", SEEDS)
def test_cluster_converges_after_a_partition_heals(seed: int) -> None:
    deaths = Deaths()
    net = cluster_of(12, seed=seed, outbound=[9], watch=deaths)
    left = {NodeId(f"n{i}") for i in range(6)}
    net.run(10.0)
    net.cut = lambda a, b: (a in left) != (b in left)
    net.run(120.0)
    for name, host in net.hosts.items():
        alive = {n for n, m in host.core.members.items() if m.state is State.ALIVE}
        assert alive == (left if name in left else set(net.hosts) - left)
    net.cut = lambda _a, _b: False
    net.run(220.0)
    assert len(digests(net)) == 1
    assert all(host.core.size == 12 and not host.core._suspicions for host in net.hosts.values())


@pytest.mark.parametrize("seed", SEEDS)
def test_thirty_nodes_joining_through_one_seed_converge(seed: int) -> None:
    net = Network(random.Random(seed))
    net.check_every = 5
    for n in range(30):
        net.add(MembershipCore(record(f"n{n}"), random.Random(seed + n), 0.0))
    for n in range(1, 30):
        net.tell(NodeId(f"n{n}"), JoinThrough(("n0:1",), 0))
    net.run(5.0)
    assert all(host.core.size == 30 for host in net.hosts.values()) and len(digests(net)) == 1


@pytest.mark.parametrize("seed", SEEDS)
def test_new_leader_reaches_thirty_nodes_within_a_second(seed: int) -> None:
    net = cluster_of(30, seed=seed, outbound=[4])
    net.run(20.0)
    net.tell(NodeId("n2"), LeaderHint(3, NodeId("n2"), "n2:1"))
    net.run(20.2)
    knowing = [host.core.leader_hint.leader == "n2" for host in net.hosts.values()]
    assert sum(knowing) >= 24
    net.run(20.8)
    assert all(host.core.leader_hint.leader == "n2" for host in net.hosts.values())


@pytest.mark.parametrize("seed", SEEDS)
def test_new_meta_reaches_all_nodes_within_the_documented_rounds(seed: int) -> None:
    net = cluster_of(30, seed=seed, outbound=[4], loss=0.05)
    net.run(20.0)
    net.tell(NodeId("n2"), SetMeta({"zone": "b"}))
    net.run(22.0)
    assert all(host.core.members[NodeId("n2")].meta == {"zone": "b"} for host in net.hosts.values())


@pytest.mark.parametrize("seeds", [range(6), pytest.param(range(6, 60), marks=LONG)], ids=["some", "more"])
def test_outbound_only_node_gets_new_meta_although_half_of_the_replies_are_late(seeds: range) -> None:
    took = []
    for seed in seeds:
        net = cluster_of(5, seed=seed, outbound=[4])
        net.late = 0.5
        net.run(20.0)
        net.tell(NodeId("n2"), SetMeta({"alerts": 1}))
        while net.hosts[NodeId("n4")].core.members[NodeId("n2")].meta != {"alerts": 1}:
            net.run(net.now + 0.1)
        took.append(net.now - 20.0)
    assert max(took) < 5.0, sorted(took)[-5:]


@pytest.mark.parametrize("seed", SEEDS)
def test_leave_and_restart_reach_all_nodes(seed: int) -> None:
    deaths = Deaths()
    net = cluster_of(30, seed=seed, watch=deaths)
    net.run(10.0)
    net.tell(NodeId("n3"), Leave())
    net.kill(NodeId("n4"))
    net.run(10.1)
    net.kill(NodeId("n3"))
    reborn = MembershipCore(record("n4", boot="again", incarnation=9_000, started_ms=9_000), random.Random(9), net.now)
    net.add(reborn)
    net.tell(NodeId("n4"), JoinThrough(("n0:1",), 10_100))
    net.run(40.0)
    assert believed(net, "n3") == {State.LEFT} and believed(net, "n4") == {State.ALIVE} and not deaths.seen
    assert {host.core.members[NodeId("n4")].boot for host in net.hosts.values() if host.alive} == {"again"}


@pytest.mark.parametrize("seed", SEEDS)
def test_clone_yields_to_the_original_when_the_partition_heals(seed: int) -> None:
    """The clone joins on the side that cannot reach the original. Its record is gone once the partition heals."""
    conflicts: list[Conflict] = []

    def watch(_: NodeId, effect: Effect, __: float) -> None:
        if isinstance(effect, Conflict):
            conflicts.append(effect)

    net = cluster_of(10, seed=seed, watch=watch)
    left = {NodeId(f"n{i}") for i in range(5)}
    net.run(5.0)
    net.cut = lambda a, b: (a in left) != (b in left)
    net.run(60.0)
    clone = MembershipCore(
        record("n0", boot="clone", address="clone:1", incarnation=9_000, started_ms=9_000), random.Random(7), net.now
    )
    net.add(clone, name=NodeId("clone"))
    net.tell(NodeId("clone"), JoinThrough(("n7:1",), 60_000))
    net.run(70.0)
    assert not conflicts and net.hosts[NodeId("n7")].core.members[NodeId("n0")].boot == "clone"
    net.cut = lambda _a, _b: False
    net.run(200.0)
    assert clone.displaced_by is not None and {c.holder.boot for c in conflicts} == {"boot-n0"}
    assert all(net.hosts[NodeId(f"n{i}")].core.members[NodeId("n0")].boot == "boot-n0" for i in range(10))


def test_the_same_seed_gives_the_same_run() -> None:
    def run() -> list[tuple[float, NodeId, str]]:
        seen: list[tuple[float, NodeId, str]] = []
        net = cluster_of(12, seed=5, loss=0.1, watch=lambda n, e, t: seen.append((t, n, repr(e))))
        net.run(5.0)
        net.kill(NodeId("n3"))
        net.run(30.0)
        return seen

    assert run() == run()


def test_idle_members_send_one_probe_per_second_without_updates() -> None:
    updates = 0

    def watch(_: NodeId, effect: Effect, __: float) -> None:
        nonlocal updates
        updates += isinstance(effect, Updated | Changed)

    net = cluster_of(30, watch=watch)
    net.run(20.0)
    updates = 0
    net.counted.clear()
    net.count_bytes = True
    net.run(40.0)
    per_node = net.counted["messages"] / 30 / 20
    assert updates == 0 and 1.9 < per_node < 2.3, "one probe and one ack, plus an occasional digest"
    assert net.counted["bytes"] / 30 / 20 < 200


@LONG
def test_lifeguard_causes_far_fewer_false_suspicions_than_plain_swim() -> None:
    """In plain SWIM, a paused node resumes, finds its probe timed out, and suspects a member that did respond."""
    false_suspicions: Counter[bool] = Counter()
    for lifeguard in (False, True):

        def watch(_: NodeId, effect: Effect, __: float, lifeguard: bool = lifeguard) -> None:
            if isinstance(effect, Changed) and effect.member.by == "n1" and effect.member.state is State.SUSPECT:
                false_suspicions[lifeguard] += 1

        net = cluster_of(20, seed=1, watch=watch, figures=MembershipConfig(lifeguard=lifeguard))
        disturb(net, random.Random(1), ["n1"])
        net.run(240.0)
    assert false_suspicions[False] > 5 * false_suspicions[True]
