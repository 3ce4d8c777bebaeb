"""An unexpected node death raises one alert, even across leader changes. A deliberate removal raises none."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.alerts import AlertBook
from coordination.events import EventBus
from coordination.health import NEWS_SECONDS, with_dead_nodes
from coordination.leader.term.rounds import WorkerCapacity
from coordination.scheduling.fit import GpuOffer, Offer
from p2p.cluster.membership.member import Member, State, first_record
from p2p.cluster.network import Network
from p2p.monitoring.alerting.detectors.dead_nodes import MAX_SEPARATE, REMEMBERED_SECONDS, SHARED_ALERT, DeadNodes
from p2p.system.ids import DiskId, NodeId
from tests.unit.coordination.leader.harness import LeaderWithWorkers

MISSED = 30.0
GPUS = {"gpus": [{"model": "NVIDIA H100"}, {"model": "NVIDIA H100"}]}


class Gossip:
    """A fake of the membership view in `p2p.cluster.cluster`."""

    def __init__(self) -> None:
        self.known: dict[str, Member] = {}
        self.voters = {"v1", "v2", "v3"}
        self.given_up: set[tuple[str, str]] = set()
        self.gone_for = MISSED
        self.network = Network("n1")

    def put(self, node: str, state: State = State.ALIVE, boot: str = "b1", **meta: Any) -> None:
        record = first_record(NodeId(node), DiskId("d"), boot, started_ms=1, address="h:1", meta=meta)
        self.known[node] = record.as_(state)

    def members(self) -> list[Member]:
        return list(self.known.values())

    def voting(self) -> set[str]:
        return self.voters

    def last_seen_age(self, node: NodeId) -> float | None:
        return self.gone_for

    def capabilities_of(self, node: str) -> dict[str, Any] | None:
        return GPUS if self.known[node].state is State.ALIVE else None


class Watch:
    """The dead-node detector of one leader."""

    def __init__(self, leader: LeaderWithWorkers, gossip: Gossip) -> None:
        self.leader, self.gossip = leader, gossip
        self.alerts = AlertBook(EventBus())
        self.dead = DeadNodes(gossip, leader.dispatcher, self.alerts, missed_after_seconds=MISSED)

    def look(self) -> dict[str, str]:
        """Run one check and return the active alerts."""
        self.dead.look(self.leader.clock.now)
        return {row["alert"]: row["message"] for row in self.alerts.standing()}


@pytest.fixture
async def watch(tmp_path: Path) -> AsyncIterator[Watch]:
    """Three voters, and a worker with two GPUs."""
    leader = LeaderWithWorkers(str(tmp_path / "state.db"))
    await leader.dispatcher.begin_term()
    gossip = Gossip()
    for voter in gossip.voters:
        gossip.put(voter, copy=True)
    gossip.put("w", caps="x")
    made = Watch(leader, gossip)
    assert made.look() == {}
    yield made
    leader.close()


async def test_dead_worker_alert_lists_its_gpus_and_jobs(watch: Watch) -> None:
    for job in "abc":
        watch.leader.give(job, "w")
    await watch.leader.turn()
    watch.gossip.put("w", State.SUSPECT, caps="x")
    watch.look()
    watch.leader.dispatcher.leases.by_worker.clear()  # its leases expire
    watch.gossip.put("w", State.DEAD, caps="x")
    watch.gossip.gone_for = 5.0
    assert watch.look() == {}, "it may be restarting"
    watch.gossip.gone_for = MISSED
    (said,) = watch.look().values()
    assert said.startswith("node w is dead: no node has heard from it since 2023-11-14 22:12 UTC. The cluster lost ")
    assert "2 GPUs (NVIDIA H100). The node was running 3 jobs at the time." in said
    watch.gossip.gone_for = 3_600.0
    assert watch.look() == {"node_dead:w": said}
    watch.gossip.put("w", boot="b2", caps="x")
    assert watch.look() == {}, "it is back"


async def test_node_that_died_before_gossiping_its_resources_raises_an_alert(watch: Watch) -> None:
    offer = Offer(node="young", cpus=4, gpus=(GpuOffer(uuid="g"),))
    watch.leader.dispatcher.placement.update_capacity(WorkerCapacity(offer, offer, 8))
    watch.gossip.put("young", State.DEAD)
    assert "The cluster lost 1 GPU." in watch.look()["node_dead:young"]


async def test_dead_voter_raises_an_alert_even_if_unseen_since_a_full_restart(watch: Watch) -> None:
    watch.gossip.put("v1", State.DEAD, copy=True)
    del watch.gossip.known["v2"]
    assert set(watch.look()) == {"node_dead:v1"}
    watch.leader.clock.advance(round(MISSED * 1000))
    assert set(watch.look()) == {"node_dead:v1", "node_dead:v2"}
    assert "its vote" in watch.look()["node_dead:v2"]


async def test_voter_that_was_replaced_before_its_alert_was_due_still_gets_one(watch: Watch) -> None:
    watch.gossip.put("v1", State.DEAD, copy=True)
    watch.gossip.voters.remove("v1")
    assert set(watch.look()) == {"node_dead:v1"}


@pytest.mark.parametrize("mark", ["spot", "leaving"])
async def test_short_lived_node_has_an_alert_only_while_it_holds_a_vote(watch: Watch, mark: str) -> None:
    watch.gossip.put("w", State.DEAD, caps="x", **{mark: True})
    watch.gossip.put("v1", State.DEAD, copy=True, **{mark: True})
    assert set(watch.look()) == {"node_dead:v1"}
    watch.gossip.voters.remove("v1")
    assert watch.look() == {}


@pytest.mark.parametrize("case", ["left", "drained", "removed before", "neither worked nor voted"])
async def test_deliberately_removed_node_raises_no_alert(watch: Watch, case: str) -> None:
    state, meta = State.DEAD, {"caps": "x"}
    if case == "left":
        state = State.LEFT
    elif case == "drained":
        await watch.leader.dispatcher.maintenance.mark("w", draining=True, reason="goes back to the shop")
    elif case == "removed before":
        meta["copy"] = "1"
    else:
        meta = {}
    watch.gossip.put("w", state, **meta)
    assert watch.look() == {}


@pytest.mark.parametrize("case", ["drains it", "takes its vote", "clears the alert"])
async def test_alert_clears_when_an_operator_removes_the_node(watch: Watch, case: str) -> None:
    watch.gossip.put("v1", State.DEAD, copy=True)
    assert set(watch.look()) == {"node_dead:v1"}
    if case == "drains it":
        await watch.leader.dispatcher.maintenance.mark("v1", draining=True, reason="it is broken")
    elif case == "takes its vote":
        watch.gossip.voters.remove("v1")
        assert set(watch.look()) == {"node_dead:v1"}, "the autopilot has replaced it"
        watch.gossip.given_up.add(("v1", "b1"))
    else:
        assert watch.alerts.clear_alert("node_dead:v1", 0)
    assert watch.look() == watch.look() == {}
    watch.gossip.put("v1", copy=True)
    watch.look()
    watch.gossip.voters.add("v1")
    watch.gossip.put("v1", State.DEAD, boot="b2", copy=True)
    assert set(watch.look()) == (set() if case == "drains it" else {"node_dead:v1"}), (
        "a second death raises a new alert"
    )


async def test_next_leader_does_not_repeat_dead_node_alerts(watch: Watch) -> None:
    """The new leader inherits the active alerts and knows which ones an operator cleared."""
    for node in ("v1", "w"):
        watch.gossip.put(node, State.DEAD, caps="x")
    watch.look()
    successor = Watch(watch.leader, watch.gossip)
    watch.leader.dispatcher.leads = False
    successor.alerts.replace_shadow(watch.alerts.shared())
    successor.look()
    watch.alerts.clear_alert("node_dead:w", 0)
    successor.alerts.replace_shadow(watch.alerts.shared())
    successor.look()
    watch.leader.dispatcher.leads = True
    successor.alerts.on_leadership_gained(0)
    assert successor.look() == {"node_dead:v1": watch.alerts.standing()[0]["message"]}
    watch.gossip.known.pop("v1")
    watch.gossip.voters.clear()
    assert set(successor.look()) == {"node_dead:v1"}, "gossip has forgotten it, as after a restart"
    watch.leader.clock.advance(round(REMEMBERED_SECONDS * 1000) + 1)
    assert successor.look() == {}


async def test_dead_nodes_beyond_the_limit_share_one_alert(watch: Watch) -> None:
    names = [f"w{n:02}" for n in range(MAX_SEPARATE + 3)]
    for node in names:
        watch.gossip.put(node, State.DEAD, caps="x")
    told = watch.look()
    assert len(told) == MAX_SEPARATE + 1
    assert told[SHARED_ALERT] == "3 more nodes are dead: w20, w21, w22"
    for node in names[:10]:
        watch.gossip.put(node, boot="b2", caps="x")
    watch.look()
    assert watch.look()[SHARED_ALERT] == told[SHARED_ALERT], "the recovery of other nodes raises no new alerts"
    watch.alerts.clear_alert(SHARED_ALERT, 0)
    assert set(watch.look()) == {f"node_dead:{node}" for node in names[10:MAX_SEPARATE]}


def test_dead_node_makes_the_queue_unhealthy_for_an_hour_and_stays_listed() -> None:
    well = {"is_healthy": True, "message": "healthy", "details": {"breaches": {}}}
    dead = {"alert": "node_dead:w", "message": "node w is dead: silent. The cluster lost 2 GPUs", "since": 1_000.0}
    fresh = with_dead_nodes(well, [dead], 1_001.0)
    assert (fresh["is_healthy"], fresh["message"]) == (False, "node w is dead: silent")
    assert fresh["details"]["breaches"] == {"node_dead:w": "node w is dead: silent"}
    old = with_dead_nodes(well, [dead], 1_000.0 + NEWS_SECONDS)
    assert (old["is_healthy"], old["message"]) == (True, "healthy; node w is dead: silent")
    assert old["details"]["breaches"] == {}
    assert with_dead_nodes(well, [], 0.0) == well
