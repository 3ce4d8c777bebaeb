"""Distinguishing nodes that make jobs fail from jobs that fail anywhere."""

from __future__ import annotations

import pytest

from coordination.scheduling.failing_nodes import JOBS, WINDOW_MS, FailingNodes

NOW = 1_000_000


def elsewhere(trouble: FailingNodes, *ends: bool, node: str = "good", now: int = NOW) -> None:
    for n, ok in enumerate(ends):
        trouble.note(node, f"{node}-{n}", ok, now)


def fail(trouble: FailingNodes, *jobs: str, node: str = "bad", now: int = NOW) -> list[bool]:
    """Return whether the node is blamed after each of these failures."""
    return [trouble.note(node, job, False, now) for job in jobs]


@pytest.fixture
def trouble() -> FailingNodes:
    """A tracker in which another node has succeeded."""
    made = FailingNodes()
    elsewhere(made, True, True)
    return made


def test_five_different_failed_jobs_in_a_row_blame_the_node(trouble: FailingNodes) -> None:
    assert JOBS == 5
    assert fail(trouble, *"abcde") == [False] * 4 + [True]


def test_repeated_failures_of_one_job_do_not_blame_the_node(trouble: FailingNodes) -> None:
    assert not any(fail(trouble, *"aaaaaaaaaa"))
    assert fail(trouble, *"bbccdde")[-1], "four other jobs do"


def test_success_resets_the_streak(trouble: FailingNodes) -> None:
    fail(trouble, *"abcd")
    assert not trouble.note("bad", "x", True, NOW)
    assert fail(trouble, *"efghi") == [False] * 4 + [True]


def test_success_never_blames_a_node(trouble: FailingNodes) -> None:
    fail(trouble, *"abcde")
    assert not trouble.note("bad", "f", True, NOW)


@pytest.mark.parametrize(
    ("ends", "found"),
    [
        ([], False),  # without results from other nodes, the jobs may be at fault
        ([False] * 3, False),
        ([True, False, False], False),
        ([True, False], True),
        ([True, True, False], True),
    ],
    ids=str,
)
def test_node_is_not_blamed_if_most_jobs_fail_elsewhere_too(ends: list[bool], found: bool) -> None:
    trouble = FailingNodes()
    elsewhere(trouble, *ends)
    assert fail(trouble, *"abcde")[-1] is found


def test_failure_rate_elsewhere_is_summed_over_all_other_nodes() -> None:
    trouble = FailingNodes()
    for n in range(3):
        elsewhere(trouble, False, node=f"n{n}")
    elsewhere(trouble, True, True, node="n9")
    assert not fail(trouble, *"abcde")[-1]
    elsewhere(trouble, True, node="n8")
    assert fail(trouble, "f")[-1]


def test_failures_outside_the_window_do_not_count(trouble: FailingNodes) -> None:
    fail(trouble, *"abcd")
    later = NOW + WINDOW_MS + 1
    elsewhere(trouble, True, now=later)
    assert not fail(trouble, "e", now=later)[0]
    assert fail(trouble, *"fghi", now=later)[-1]


def test_other_nodes_results_outside_the_window_do_not_count(trouble: FailingNodes) -> None:
    assert not fail(trouble, *"abcde", now=NOW + WINDOW_MS + 1)[-1]


def test_forget_resets_the_streak(trouble: FailingNodes) -> None:
    fail(trouble, *"abcde")
    trouble.forget("bad")
    assert fail(trouble, *"fghij") == [False] * 4 + [True]
    trouble.forget("never heard of")


def test_nodes_without_recent_results_are_forgotten(trouble: FailingNodes) -> None:
    elsewhere(trouble, True, node="late", now=NOW + WINDOW_MS)
    trouble.forget_old(NOW + WINDOW_MS + 1)
    assert set(trouble._nodes) == {"late"}
