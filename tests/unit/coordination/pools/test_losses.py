"""A pool pauses itself after it has paid for three rounds of machines in vain."""

from __future__ import annotations

import json
from dataclasses import asdict, replace

import pytest

from coordination.pools.decision import Decider
from coordination.pools.facts import NodeFacts, UpResult
from coordination.pools.records import Listed, Presence
from coordination.pools.troubles import PoolTroubles
from p2p.features.pools.store import pool_from
from tests.unit.coordination.pools.support import Leader, jobs, pool, room


def rent(leader, backlog=None):
    """Waits out the backoff, and returns the machines that are requested then."""
    for _ in range(100):
        if names := leader.turn(10, backlog=backlog or [jobs()]).request:
            leader.listed |= dict.fromkeys(names, Listed())
            leader.turn()
            return names
    raise AssertionError("nothing was requested")


def note(leader, name, **fields):
    leader.facts.machines[name] = replace(leader.facts.machines[name], **fields)


def reports(leader, name):
    note(leader, name, failure="no disk")
    assert [machine.name for machine in leader.turn().delete] == [name]


def is_silent(leader, name):
    leader.turn(901)


def has_no_gpu(leader, name):
    leader.facts.nodes[name] = NodeFacts(is_present=True)
    for _ in range(4):
        leader.turn(3, backlog=[jobs(gpus=1)], rooms={name: room(4)})
    leader.facts.nodes[name] = NodeFacts(is_safe_to_stop=True)
    leader.turn(rooms={})


def ends(leader, name, **how):
    leader.listed[name] = Listed(Presence.ENDED, **how)
    leader.turn()


def vanishes(leader, name, seconds=60):
    del leader.listed[name]
    leader.turn(seconds)


def is_preempted_while_installing(leader, name):
    note(leader, name, step="installing the release")
    vanishes(leader, name, 600)


def up_fails(leader, name):
    leader.turn(ups={name: UpResult(leader.facts.now_ms, "no")})


def is_out_of_stock(leader, name):
    """The provider listed it while it tried, and that list is the newest one when the request fails."""
    leader.turn(ups={name: UpResult(leader.facts.now_ms + 1_500, "out of stock")})
    vanishes(leader, name, 1)


FATES = {
    "it reports an error": (reports, True),
    "it is silent": (is_silent, True),
    "it has no GPU": (has_no_gpu, True),
    "it exits": (ends, True),
    "it deletes itself unheard": (lambda *both: vanishes(*both, 600), True),
    "its request fails and leaves it running": (up_fails, True),
    "it is evicted": (lambda *both: ends(*both, is_providers_doing=True), False),
    "it is preempted while booting": (vanishes, False),
    "it is preempted while installing": (is_preempted_while_installing, False),
    "there is no capacity": (is_out_of_stock, False),
}


@pytest.mark.parametrize(("fate", "pauses"), FATES.values(), ids=FATES)
def test_third_loss_in_a_row_pauses_the_pool_under_any_leader(fate, pauses):
    leader = Leader(pool(gpus=1, idle_seconds=0))
    for _ in range(3):
        assert not leader.facts.pools["a"].paused
        fate(leader, *rent(leader))
        leader.decider = Decider()
        leader.facts.pools["a"] = pool_from(json.loads(json.dumps(asdict(leader.facts.pools["a"]))))
    assert leader.facts.pools["a"].failures == 3 and leader.facts.pools["a"].paused is pauses


def test_alert_has_the_reasons_the_cost_and_the_command_for_as_long_as_the_pause_lasts():
    leader = Leader(pool(price_per_hour=3_600))
    reports(leader, *rent(leader))
    for step in ("", "starting its node"):
        (name,) = rent(leader)
        note(leader, name, report_digest="0", step=step)
        is_silent(leader, name)
    leader.turn(explanations={name: "Killed"})
    assert not leader.turn(7_200).request
    alert = PoolTroubles().alerts(leader.facts, {}, {}, [])["pool_paused:a"]
    assert "3 machines in a row failed, and cost 1,806.00" in alert and "p2pctl nodes pools resume a" in alert
    for reason in ("(its last step was starting its node): Killed", "never fetched the join script", "no disk"):
        assert reason in alert


def test_machines_that_start_together_are_one_round():
    leader = Leader(pool())
    for name in rent(leader, [jobs(32)]):
        leader.turn(backlog=[])
        reports(leader, name)
    losses = leader.facts.pools["a"].losses
    assert (losses.rounds, losses.machines, leader.facts.pools["a"].paused) == (1, 8, False)


def test_machines_whose_timeouts_overlap_still_pause_the_pool():
    leader = Leader(pool(max_nodes=2))
    for second in range(0, 4_000, 10):
        request = leader.turn(10, backlog=[jobs(4 if second < 400 else 8)]).request
        leader.listed |= dict.fromkeys(request, Listed())
    assert leader.facts.pools["a"].paused


def test_only_a_new_machine_that_works_resets_the_count():
    leader = Leader(pool())
    leader.ready_machine(jobs=1)
    for _ in range(2):
        reports(leader, *rent(leader))
    leader.turn()
    assert leader.facts.pools["a"].losses.rounds == 2
    (name,) = rent(leader)
    leader.facts.nodes[name] = NodeFacts(is_present=True, jobs=1)
    leader.turn()
    assert leader.facts.pools["a"].losses.rounds == 0


@pytest.mark.parametrize("by_admin", [False, True])
def test_slow_success_ends_a_pause_unless_an_admin_ordered_it(by_admin):
    leader = Leader(pool())
    (slow,) = rent(leader)
    for number in range(3):
        (name,) = rent(leader, [jobs(8)])
        leader.change(paused=by_admin and number == 2)
        reports(leader, name)
    assert leader.facts.pools["a"].paused
    leader.facts.nodes[slow] = NodeFacts(is_present=True, jobs=1)
    leader.turn()
    assert leader.facts.pools["a"].paused is by_admin
