"""The arithmetic of `bench.goodput`, on a run whose every moment is known."""

from __future__ import annotations

from collections import Counter

import pytest

from bench.goodput import schedule
from bench.goodput.account import Account


def process(start, first_step, done, until):
    """The events of a process that makes ten steps a second."""
    count = (until - first_step) * 10 + 1
    steps = [{"event": "step", "at": first_step + n / 10, "done": done + n} for n in range(count)]
    return [{"event": "start", "at": start, "rank": 0}, *steps]


def account(*more, end=200):
    """A fault after 500 steps, of which the next process repeats 100."""
    events = [
        *process(5, 10, done=0, until=60),
        {"event": "fault", "at": 60, "kind": schedule.HANG},
        {"event": "state", "at": 90, "state": "waiting", "attempt": 1},
        {"event": "state", "at": 97, "state": "claimed", "attempt": 2},
        *process(99, 103, done=400, until=200),
        *more,
    ]
    events = sorted(({"job": "one", **event} for event in events), key=lambda event: event["at"])
    return Account(events, schedule.Job("one")._asdict(), begin=10, end=end)


def test_lost_time_is_split_into_its_parts():
    job_account = account()
    assert (job_account.elapsed, job_account.productive, job_account.recoveries[0].seconds) == pytest.approx(
        (190, 137, 43)
    )
    assert list(job_account.lost().values()) == pytest.approx([30, 7, 2, 4, 10, 0])


def test_job_that_is_down_at_the_end_keeps_only_the_steps_that_it_resumes_from():
    job_account = account(end=95)
    assert job_account.productive == pytest.approx(40)
    assert list(job_account.lost().values()) == pytest.approx([30, 5, 0, 0, 10, 0])


def test_steps_after_an_operator_has_helped_do_not_count_as_unattended():
    job_account = account({"event": "operator", "at": 89})
    assert (job_account.productive_without_operator(), job_account.productive) == pytest.approx((40, 137))


@pytest.mark.parametrize("seed", [1, 2])
def test_every_job_gets_every_kind_of_fault_in_an_hour_and_the_shares_are_fair(seed):
    plan = schedule.mixed(3_600, 600, seed)
    for faults in plan.values():
        assert [fault.due // 600 for fault in faults] == list(range(6))
        assert {fault.kind for fault in faults} == set(schedule.TARGET_SECONDS)
    assert sorted(Counter(fault.kind for faults in plan.values() for fault in faults).values()) == [4, 4, 5, 5]
