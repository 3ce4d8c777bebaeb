"""The counters that decide whether failures are attributed to a node or to its jobs."""

from __future__ import annotations

import random
import sys
from collections import defaultdict, deque
from collections.abc import Callable
from typing import Any

import pytest

from coordination.scheduling.failing_nodes import JOBS, OTHERS_FAIL_AT_MOST, REMEMBERED, WINDOW_MS, FailingNodes


def fails(trouble: FailingNodes, node: str, *jobs: str, now: int = 0) -> bool:
    return [trouble.note(node, job, False, now) for job in jobs][-1]


FIVE = [f"j{n}" for n in range(JOBS)]


def test_node_with_consecutive_failures_of_different_jobs_is_detected() -> None:
    trouble = FailingNodes()
    trouble.note("good", "x", True, 0)
    assert not fails(trouble, "bad", *FIVE[1:])
    assert fails(trouble, "bad", FIVE[0])


@pytest.mark.parametrize("case", ["one job", "a success between", "long ago", "others fail too", "no other node"])
def test_inconclusive_failures_do_not_count_against_a_node(case: str) -> None:
    trouble, now = FailingNodes(), 0
    if case != "no other node":
        trouble.note("other", "x", case != "others fail too", WINDOW_MS)
    if case == "long ago":
        fails(trouble, "n", *FIVE[:-1], now=0)
        now = WINDOW_MS + 1
        assert not fails(trouble, "n", FIVE[-1], now=now)
        return
    if case == "a success between":
        fails(trouble, "n", *FIVE[:-1])
        trouble.note("n", "fine", True, 0)
        assert not fails(trouble, "n", FIVE[-1])
        return
    assert not fails(trouble, "n", *(["same"] * 50 if case == "one job" else FIVE))


def test_incremental_counts_match_a_full_recount() -> None:
    draw, trouble, now = random.Random(7), FailingNodes(), 0
    ends_of = defaultdict[str, deque[tuple[int, str, bool]]](lambda: deque(maxlen=REMEMBERED))
    for n in range(4_000):
        now += draw.randrange(2_000)
        node, job, ok = f"n{draw.randrange(3)}", f"j{n % 7}", draw.random() < (0.9 if n % 500 < 250 else 0.2)
        ends_of[node].append((now, job, ok))
        found = trouble.note(node, job, ok, now)
        streak: set[str] = set()
        for at, name, fine in reversed(ends_of[node]):
            if fine or at < now - WINDOW_MS:
                break
            streak.add(name)
        ends = [fine for other in ends_of if other != node for at, _, fine in ends_of[other] if at >= now - WINDOW_MS]
        others_fine = bool(ends) and ends.count(False) <= OTHERS_FAIL_AT_MOST * len(ends)
        assert found == (not ok and len(streak) >= JOBS and others_fine), n
        if n % 100 == 0:
            trouble.forget_old(now)


def steps(work: Callable[[], Any]) -> int:
    """Return the number of Python trace events in `work`, which does not depend on machine load."""
    n = 0

    def count(*_: object) -> Any:
        nonlocal n
        n += 1
        return count

    sys.settrace(count)
    try:
        work()
    finally:
        sys.settrace(None)
    return n


def test_cost_of_a_failure_does_not_grow_with_the_history() -> None:
    """A failure must not scan the results of every node, or a bad batch would stall the leader of a large cluster."""

    def cost(ends: int) -> int:
        trouble = FailingNodes()
        for n in range(50):
            for k in range(ends):
                trouble.note(f"n{n}", f"j{k}", k >= ends - JOBS, 0)
        return steps(lambda: [trouble.note("n0", f"j{k}", False, 0) for k in range(100)])

    assert cost(REMEMBERED) < 2 * cost(2 * JOBS)


def test_nothing_is_kept_of_nodes_that_are_gone() -> None:
    trouble = FailingNodes()
    fails(trouble, "gone", *FIVE)
    trouble.forget_old(WINDOW_MS + 1)
    assert trouble._nodes == {}


def test_failing_node_is_detected_only_after_another_node_succeeds() -> None:
    trouble = FailingNodes()
    assert not any(trouble.note("sick", f"j{n}", False, n) for n in range(JOBS + 3)), "the jobs may be at fault"
    assert trouble.black_holes(JOBS + 3) == []
    trouble.note("well", "j0", True, JOBS + 4)
    assert trouble.black_holes(JOBS + 4) == ["sick"]
    trouble.forget("sick")
    assert trouble.black_holes(JOBS + 5) == []
