"""How the money and GPU hours of machines are divided among jobs."""

from __future__ import annotations

import json
from collections import Counter
from dataclasses import astuple

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coordination.pools.costs import BilledAttempt, divide, total
from coordination.pools.records import HOUR_MS, RentedMachine


def machine(
    start: float | None, end: float | None, *, name: str = "m", pool: str = "p", gpus: int = 4
) -> RentedMachine:
    started, released = (None if hours is None else int(hours * HOUR_MS) for hours in (start, end))
    return RentedMachine(
        name=name, pool=pool, requested_ms=0, started_ms=started, released_ms=released, price_per_hour=6, gpus=gpus
    )


def held(job: str, start: float, end: float, *, user: str | None = "ann", **requires: float) -> BilledAttempt:
    return BilledAttempt("m", int(start * HOUR_MS), int(end * HOUR_MS), job, user, "g", "k", json.dumps(requires))


def divided(rented: RentedMachine, *allocations: BilledAttempt, by: str = "job", since: int = 0) -> dict:
    """(cost, node hours, GPU hours) by key, in the first ten hours."""
    costs = divide([rented], {"m": allocations}, by=by, since_ms=since * HOUR_MS, until_ms=10 * HOUR_MS)
    amounts = {**costs.used, "idle": total(costs.idle.values())}
    return {key: tuple(round(value, 6) for value in astuple(amount)) for key, amount in amounts.items()}


def test_job_alone_pays_the_whole_machine_and_other_time_is_idle() -> None:
    assert divided(machine(0, 3), held("a", 1, 2, gpus=1)) == {"a": (6, 1, 1), "idle": (12, 2, 11)}


def test_jobs_share_the_price_by_their_gpus_and_a_cpu_job_pays_only_while_it_is_alone() -> None:
    found = divided(machine(0, 2), held("a", 0, 1, gpus=1), held("b", 0, 1, gpus=1, gpu_share=0.5), held("c", 0, 2))
    assert [found[key][0] for key in ("a", "b", "c", "idle")] == [4, 2, 6, 0]


def test_jobs_without_gpus_share_by_cpus_and_one_that_requests_none_still_pays() -> None:
    found = divided(machine(0, 2, gpus=0), held("a", 0, 1, cpus=2), held("b", 0, 1), held("c", 1, 2, cpus=0))
    assert [found[key][0] for key in ("a", "b", "c", "idle")] == [4, 2, 6, 0]


def test_members_of_an_array_are_one_job_and_jobs_without_a_user_have_a_row() -> None:
    runs = held("s.1", 0, 1), held("s.2", 1, 2), held("t", 2, 3, user=None)
    assert divided(machine(0, 3), *runs)["s"] == divided(machine(0, 3), *runs, by="user")["ann"] == (12, 2, 0)
    assert divided(machine(0, 3), *runs, by="user")[None] == (6, 1, 0)


def test_only_paid_time_within_the_period_counts() -> None:
    assert divided(machine(0, None), held("a", 1, 9, gpus=4), since=8) == {"a": (6, 1, 4), "idle": (6, 1, 4)}
    assert divided(machine(0, 1), held("a", 0, 5))["a"] == (6, 1, 0)  # its lease outlasted the machine
    assert divided(machine(None, 1)) == divided(machine(0, 1), since=2) == {"idle": (0, 0, 0)}


def test_machine_with_more_gpus_than_declared_has_no_negative_idle_time() -> None:
    assert divided(machine(0, 1, gpus=1), held("a", 0, 1, gpus=2)) == {"a": (6, 1, 2), "idle": (0, 0, 0)}


HOURS = st.integers(0, 12)


@given(HOURS, HOURS, st.lists(st.tuples(HOURS, HOURS, st.integers(0, 2), st.integers(1, 4)), max_size=8))
def test_costs_equal_an_hourly_division_and_add_up_to_the_machine(start: int, end: int, jobs: list) -> None:
    expected: Counter = Counter()
    for hour in range(start, min(end, 10)):
        running = {str(n): (gpus, cpus) for n, (first, last, gpus, cpus) in enumerate(jobs) if first <= hour < last}
        column = 0 if any(gpus for gpus, _ in running.values()) else 1
        weights = {job: size[column] for job, size in running.items()} or {"idle": 1}
        expected.update({job: 6 * weight / sum(weights.values()) for job, weight in weights.items()})
    allocations = [held(str(n), first, last, gpus=gpus, cpus=cpus) for n, (first, last, gpus, cpus) in enumerate(jobs)]
    found = divided(machine(start, end, gpus=16), *allocations)
    assert {key: found[key][0] for key in found} == pytest.approx({key: expected[key] for key in found}, abs=1e-5)
    hours = max(min(end, 10) - start, 0)
    sums = [sum(column) for column in zip(*found.values(), strict=True)]
    assert sums == pytest.approx([6 * hours, hours, 16 * hours], abs=1e-4)
