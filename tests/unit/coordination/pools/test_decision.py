"""Which machines the leader requests, drains and deletes."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import pytest

from coordination.jobs.features import TAKES_MEMBERS, TRUSTED
from coordination.pools.facts import NodeFacts, UpResult
from coordination.pools.records import Listed, MachineState
from coordination.scheduling.secret_releases import Recipient
from coordination.scheduling.trust import Trust
from tests.unit.coordination.pools.support import LABEL, Leader, jobs, pool, room


def requested(pools, backlog, **facts):
    return Counter(name.partition("-")[0] for name in Leader(*pools).turn(backlog=backlog, **facts).request)


@pytest.mark.parametrize(
    ("pools", "backlog", "own_cpus", "expected"),
    [
        pytest.param([pool()], [jobs(9)], 0, {"a": 3}, id="just enough"),
        pytest.param([pool()], [jobs(9)], 5, {"a": 1}, id="own nodes first"),
        pytest.param([pool()], [jobs(1, cpus=3), jobs(1)], 0, {"a": 1}, id="unequal jobs share a node"),
        pytest.param([pool(max_nodes=2)], [jobs(100_000)], 0, {"a": 2}, id="the maximum"),
        pytest.param([pool()], [jobs(cpus=5), jobs(gpus=1)], 0, {}, id="jobs that do not fit"),
        pytest.param([pool(gpus=2)], [jobs(3, gpus=1)], 0, {"a": 2}, id="GPUs"),
        pytest.param([pool(paused=True)], [jobs()], 0, {}, id="paused"),
        pytest.param(
            [pool(price_per_hour=2), pool("b", price_per_hour=1, max_nodes=2)],
            [jobs(12)],
            0,
            {"b": 2, "a": 1},
            id="cheapest first",
        ),
        pytest.param([pool(), pool("b", price_per_hour=9)], [jobs(labels={"pool": "b"})], 0, {"b": 1}, id="by name"),
        pytest.param([pool()], [jobs(nodes=3)], 1, {"a": 2}, id="a gang with an own node"),
        pytest.param([pool(max_nodes=2)], [jobs(nodes=3)], 0, {}, id="all of a gang or none"),
        pytest.param([pool(max_nodes=2), pool("b")], [jobs(nodes=3)], 0, {"b": 3}, id="a gang in one pool"),
        pytest.param([pool(wall_seconds=3_600)], [jobs(bound_ms=3_500_000)], 0, {}, id="too long for the wall time"),
        pytest.param([pool(wall_seconds=3_600)], [jobs(bound_ms=3_000_000)], 0, {"a": 1}, id="within the wall time"),
        pytest.param([pool(wall_seconds=3_600, start_seconds=900)], [jobs(bound_ms=3_000_000)], 0, {}, id="slow start"),
    ],
)
def test_the_number_of_machines(pools, backlog, own_cpus, expected):
    assert requested(pools, backlog, rooms={"own": room(own_cpus)}) == expected


def test_a_new_leader_requests_nothing_until_it_knows_its_workers():
    assert not requested([pool()], [jobs()], knows_workers=False)


def test_machine_of_the_previous_release_is_replaced_and_released_when_it_is_idle():
    leader = Leader(pool(idle_seconds=60))
    old = leader.ready_machine()
    leader.facts.nodes[old] = NodeFacts(is_present=True, is_outdated=True)
    assert len(leader.turn(backlog=[jobs()], rooms={}).request) == 1
    assert not leader.turn(61).request
    assert leader.state(old) is MachineState.LEAVING and not leader.facts.pools["a"].failures


def test_pool_whose_machines_join_with_the_previous_release_stops_renting():
    leader, rented = Leader(pool()), 0
    for _ in range(200):
        for name in leader.turn(300, backlog=[jobs()]).request:
            rented += 1
            leader.listed[name] = Listed()
            leader.facts.nodes[name] = NodeFacts(is_present=True, is_outdated=True, is_safe_to_stop=True)
    assert leader.facts.pools["a"].paused and rented < 10
    assert "joined with release 0.6.0" in leader.facts.pools["a"].losses.reasons[0]


def test_machines_that_are_coming_count_as_capacity():
    leader = Leader(pool())
    leader.queued_machine()
    assert not leader.turn(backlog=[jobs(4)]).request
    assert len(leader.turn(backlog=[jobs(5)]).request) == 1


def test_a_request_that_stays_queued_lets_another_pool_help_and_is_cancelled_when_no_job_needs_it():
    leader = Leader(pool(), pool("b", price_per_hour=5))
    name = leader.queued_machine()
    assert not leader.turn(800).request
    assert leader.turn(200).request == [f"b-{LABEL}-2"]
    assert leader.state(name) is MachineState.STARTING, "the time in the queue is not a failure to join"
    leader.turn()
    assert [machine.name for machine in leader.turn(6).delete] == [name]
    assert (leader.facts.pools["a"].failures, leader.facts.pools["a"].spent) == (0, 0)


def test_an_idle_node_is_deleted_only_when_it_is_safe_to_stop():
    leader = Leader(pool(idle_seconds=60, price_per_hour=3_600))
    name = leader.ready_machine()
    assert not leader.turn(59).drain
    assert [machine.name for machine in leader.turn(2).drain] == [name]
    leader.facts.nodes[name] = NodeFacts(is_present=True, is_drained=True)
    assert not leader.turn(1_000).delete
    leader.facts.nodes[name] = NodeFacts(is_present=True, is_drained=True, is_safe_to_stop=True)
    assert leader.turn().delete
    leader.turn()
    assert leader.state(name) is MachineState.RELEASED
    assert leader.facts.pools["a"].spent == pytest.approx(1_064)


def test_a_list_that_prints_too_little_does_not_end_a_node_that_is_in_contact():
    leader = Leader(pool())
    name = leader.ready_machine(jobs=1)
    leader.listed.clear()
    leader.turn(10_000)
    assert leader.state(name) is MachineState.READY


def test_a_machine_that_never_joins_is_released_with_the_providers_words_and_a_backoff_that_doubles():
    leader, waits = Leader(pool(join_seconds=60)), []
    (name,) = leader.turn(backlog=[jobs()]).request
    for _ in range(3):
        leader.listed[name] = Listed()
        assert leader.turn(61).delete
        failed_ms = leader.facts.now_ms
        leader.turn(explanations={name: "python3: not found"})
        assert leader.facts.pools["a"].error == f"{name}: its node did not join within 60 s: python3: not found"
        leader.change(paused=False)  # the third failure also pauses the pool
        while not (request := leader.turn().request):
            pass
        (name,) = request
        waits.append((leader.facts.now_ms - failed_ms) // 1000)
    assert waits == [10, 20, 40]


def test_requests_that_fail_together_are_one_failure_and_cost_nothing():
    leader = Leader(pool(price_per_hour=100))
    names = leader.turn(backlog=[jobs(12)]).request
    leader.turn(ups={name: UpResult(leader.facts.now_ms, "out of stock") for name in names})
    leader.turn(60, backlog=[])
    assert not leader.facts.machines
    assert (leader.facts.pools["a"].failures, leader.facts.pools["a"].spent) == (1, 0)


def test_a_node_that_offers_less_than_its_pool_declares_is_a_failure():
    leader = Leader(pool(gpus=1))
    name = leader.ready_machine()
    leader.turn(backlog=[jobs(gpus=1)], rooms={name: room(4)})
    assert leader.turn(6).drain
    assert "has less than the pool's resources file promises" in leader.facts.pools["a"].error


def test_a_pool_whose_machines_cannot_confine_is_not_rented_again_for_members_unless_that_is_allowed():
    leader, trust = Leader(pool()), Trust(confines=True)
    name, members = leader.ready_machine(can_confine=False), [jobs(features=[TAKES_MEMBERS])]
    assert not leader.turn(backlog=members, rooms={name: room(1, can_confine=False)}, trust=trust).request
    assert not leader.turn(6).drain and not leader.facts.pools["a"].failures, "it still serves admins"
    leader.turn(601)
    assert not leader.turn(rooms={}).request and leader.state(name) is MachineState.LEAVING
    assert leader.turn(trust=replace(trust, allowed=frozenset({"a"}))).request


def test_pool_of_open_hosts_is_not_rented_again_for_jobs_that_avoid_them():
    leader = Leader(pool())
    leader.ready_machine(can_confine=True, is_closed=False)
    assert not leader.turn(backlog=[jobs(features=[TAKES_MEMBERS])], rooms={}, trust=Trust(confines=True)).request
    assert leader.facts.pools["a"].is_open
    leader.turn(601)
    assert not leader.turn(rooms={}).request
    assert leader.turn(backlog=[jobs(features=[TAKES_MEMBERS])], trust=Trust()).request


def test_only_a_trusted_pool_is_rented_for_a_trusted_only_job():
    leader = Leader(pool("cheap", trusted=False), pool("own", price_per_hour=9))
    assert [machine.pool for machine in leader.turn(backlog=[jobs(features=[TRUSTED])]).machines] == ["own"]


def test_only_a_pool_to_which_the_secrets_are_released_is_rented_for_them():
    leader = Leader(pool("cheap", trusted=False), pool("dear", trusted=False, price_per_hour=9))
    for released, rented in (({}, []), ({Recipient("pool", "dear"): frozenset({"ann/"})}, ["dear"])):
        trust = Trust(released=released)
        needs = sorted(trust.of_job({"user": "ann", "secrets": {"KEY": "KEY"}}))
        assert [machine.pool for machine in leader.turn(backlog=[jobs(features=needs)], trust=trust).machines] == rented


def test_gang_gets_all_its_machines_from_an_untrusted_pool_if_the_free_own_host_is_open():
    leader, own = Leader(pool(trusted=False)), {"own": room(4, can_confine=False)}
    assert len(leader.turn(backlog=[jobs(nodes=2)], rooms=own, trust=Trust(confines=True)).request) == 2


def test_at_its_budget_a_pool_requests_nothing_and_drains_its_nodes():
    leader = Leader(pool(price_per_hour=1, budget=2))
    leader.ready_machine(jobs=1)
    assert not leader.turn(7_000).drain
    decision = leader.turn(300, backlog=[jobs(50)])
    assert decision.drain and not decision.request and not decision.delete


def test_a_lower_maximum_drains_the_idle_node_and_not_the_busy_one():
    leader = Leader(pool())
    idle, _ = leader.ready_machine(), leader.ready_machine(jobs=1)
    leader.change(max_nodes=1)
    assert [machine.name for machine in leader.turn().drain] == [idle]


def test_a_pool_is_dropped_only_after_its_machines():
    leader = Leader(pool())
    leader.queued_machine()
    leader.change(removing=True)
    assert not leader.turn().dropped_pools
    assert leader.turn().dropped_pools == ["a"]


def test_only_machines_with_our_label_are_deleted():
    leader, ours = Leader(pool()), f"a-{LABEL}-7"
    leader.listed = dict.fromkeys([ours, "a-ffffffff-1", f"{ours}-copy", f"team-{ours}", "a"], Listed())
    decision = leader.turn(backlog=[jobs()])
    assert [machine.name for machine in decision.delete] == [ours]
    assert decision.request == [f"a-{LABEL}-8"]


def test_a_restored_cluster_leaves_the_old_machines_alone_and_pauses_the_pool():
    leader = Leader(pool())
    leader.ready_machine()
    for _ in range(2):
        decision = leader.turn(label="ffffffff", backlog=[jobs()], nodes={})
        assert not decision.delete and not decision.request
    assert leader.facts.pools["a"].paused and f"a-{LABEL}-" in leader.facts.pools["a"].error
