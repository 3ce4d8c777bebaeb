"""The messages about pools: the reasons of pending jobs, and the alerts."""

from __future__ import annotations

import pytest

from coordination.findings import pending
from coordination.pools import limits
from coordination.pools.records import MachineState, RentedMachine
from coordination.pools.template import template
from coordination.pools.waiting import Outlook, explain
from tests.unit.coordination.pools.support import LABEL, Leader, alerts_now_and_later, pool

BUSY, NEVER = "waits for 1 CPU", "fits on no node, even when idle: needs 2 CPUs"
MACHINE = RentedMachine(name="a-1", pool="a", requested_ms=0)
FAILED = RentedMachine(name="a-1", pool="a", requested_ms=0, state=MachineState.RELEASING)


def why(reason, of_pool, *, machines=(), coming=(), list_error="", **record):
    outlook = Outlook(of_pool, template(of_pool), limits.headroom(of_pool, machines, 0, list_error), coming)
    found = pending.reason({BUSY: pending.BUSY, NEVER: pending.FITS_NOWHERE}.get(reason, pending.NO_WORKER), reason)
    return explain(found, {"requires": {"cpus": 2}, "command": ["true"], **record}, [outlook]).says


def test_a_node_is_on_its_way():
    found = why(NEVER, pool(), machines=[MACHINE], coming=[(MACHINE, "Priority")])
    assert found == "waits for a node of a pool: 1 node of pool a is on its way: a-1 (Priority)"
    found = why(NEVER, pool(error="a-0: no disk"), machines=[MACHINE], coming=[(MACHINE, "")])
    assert found.endswith("a-1; the pool's last failure was a-0: no disk")


@pytest.mark.parametrize(
    ("of_pool", "more", "ending"),
    [
        (pool(max_nodes=1), {"machines": [MACHINE]}, "pool a is limited to 1 node"),
        (pool(max_nodes=2), {"nodes": 3}, "pool a is limited to 2 nodes, and the job needs 3 together"),
        (pool(max_nodes=1, error="no stock"), {"machines": [FAILED]}, "the release of 1, after a failure: no stock"),
        (pool(paused=True), {}, "pool a is paused"),
        (pool(budget=5, spent=5), {}, "pool a has spent its budget of 5.00"),
        (pool(failures=1, error="no stock"), {}, "after a failure: no stock"),
        (pool(), {"list_error": "no login"}, "pool a cannot list its machines: no login"),
    ],
)
def test_the_limit_that_prevents_a_node_is_named(of_pool, more, ending):
    found = why(BUSY, of_pool, **more)
    assert found.startswith(BUSY) and found.endswith(ending)


def test_a_job_that_no_pool_can_serve_still_fits_nowhere():
    assert why(NEVER, pool(paused=True)).startswith(NEVER)
    assert why(NEVER, pool(cpus=1)).startswith(f"{NEVER}; it does not fit pool a either: needs 2")
    assert "only jobs with a time limit of at most" in why(NEVER, pool(wall_seconds=600), timeout_seconds=900)
    assert why(BUSY, pool(cpus=1)) == BUSY


@pytest.mark.parametrize(("spent", "words"), [(79, None), (80, "80.00 of its budget"), (100, "requests no more")])
def test_the_budget_alert(spent, words):
    found, _ = alerts_now_and_later(Leader(pool(budget=100, spent=spent)))
    assert words in found["pool_budget:a"] if words else not found


def test_a_list_that_fails_is_an_alert_only_if_it_lasts():
    now, later = alerts_now_and_later(Leader(pool()), list_errors={"a": "no login"})
    assert not now and later["pool_failing:a"].endswith("no login")


def test_a_node_that_cannot_hand_over_its_files_is_an_alert():
    leader = Leader(pool())
    name = leader.ready_machine()
    now, later = alerts_now_and_later(leader, obstacles={name: "no node accepts the files"})
    assert not now and later == {"pool_unreleased:a": f"pool a cannot release {name}: no node accepts the files"}


def test_a_node_that_outlives_its_record_is_an_alert():
    """This is all that reveals a `down` script that does nothing together with a `list` script that prints nothing."""
    _, later = alerts_now_and_later(Leader(pool()), nodes=[f"a-{LABEL}-3", "a-ffffffff-3"])
    assert later["pool_unreleased:a"].endswith(
        f"{LABEL}-3: its node still runs, although the provider does not list it"
    )


@pytest.mark.parametrize("reason", [NEVER, "no worker has asked for work yet"])
def test_a_trusted_only_job_does_not_fit_an_untrusted_pool(reason):
    assert "it does not fit pool a either: needs a trusted node" in why(reason, pool(trusted=False), trusted_only=True)
