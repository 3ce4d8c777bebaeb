"""Counts failed attempts by node, including those of jobs that succeeded later.

A job's record shows only its newest attempt, which hides a node whose failed jobs complete elsewhere, so this module
reads the histories. It only reports. `coordination.scheduling.failing_nodes` finds the nodes to cordon.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from heapq import nlargest
from typing import Annotated, Any

from typing_extensions import TypedDict

from coordination.causes import RETRY, in_words
from coordination.jobs.states import JobState
from coordination.responses import At, says

ROWS = 10_000  # newest jobs examined per state; most have one attempt and are cheap
JOBS = 1_000  # retried jobs whose histories are read
LEAST_ELSEWHERE = 3  # a node is suspect only if at least this many of its failed jobs succeeded elsewhere
OVER, UNFINISHED = ("completed", "failed", "cancelled"), ("running", "claimed", "pending", "waiting")
_ENDED = """
    SELECT finished_ms, seq, id, state, worker, attempt > 1 OR failures > 0 FROM jobs INDEXED BY jobs_done
    WHERE state = ? AND state IN ('completed', 'failed', 'cancelled') AND finished_ms >= ?
    ORDER BY finished_ms DESC, seq DESC LIMIT ?
"""
_UNFINISHED = f"""
    SELECT {1 << 60}, seq, id, state, worker, attempt > 1 OR failures > 0 FROM jobs INDEXED BY jobs_by_state
    WHERE state = ? ORDER BY seq DESC LIMIT ?
"""  # noqa: S608 - a number


class FailedAttempt(TypedDict):
    """A failed attempt, with the current state of its job."""

    job: str
    attempt: int
    node: str
    at: At
    cause: Annotated[str, says("human-readable cause")]
    state: JobState
    worker: Annotated[str | None, says("the job's current or last node")]


class NodeFailures(TypedDict):
    """The failed attempts on one node."""

    node: str
    attempts: int
    jobs: Annotated[int, says("number of distinct jobs among the attempts")]
    succeeded_elsewhere: Annotated[int, says("number of these jobs that later completed on another node")]
    suspect: Annotated[bool, says("whether so many succeeded elsewhere that the node is probably at fault")]


def failed_attempts(execute: Callable[[str, Any], Any], since_ms: int) -> tuple[list[FailedAttempt], bool]:
    """The attempts that failed since `since_ms`, newest first, and whether the list is complete. Only the newest jobs
    are examined. `execute` runs a query."""
    tried: list[tuple[int, int, str, JobState, str | None]] = []
    whole = True
    for state in (*OVER, *UNFINISHED):
        rows = (
            execute(_ENDED, (state, since_ms, ROWS)) if state in OVER else execute(_UNFINISHED, (state, ROWS))
        ).fetchall()
        whole = whole and len(rows) < ROWS
        tried += [row[:5] for row in rows if row[5]]
    found = []
    for _, seq, job, state, worker in nlargest(JOBS, tried):
        steps = execute(
            "SELECT attempt, worker, at_ms, reason, state FROM history WHERE seq = ? AND at_ms >= ?", (seq, since_ms)
        )
        for attempt, node, at_ms, reason, then in steps:
            if node and reason and (then == "failed" or reason.startswith(RETRY)):
                at, cause = at_ms / 1000, in_words(reason.removeprefix(RETRY))
                found.append(
                    FailedAttempt(job=job, attempt=attempt, node=node, at=at, cause=cause, state=state, worker=worker)
                )
    return sorted(found, key=lambda attempt: (-attempt["at"], attempt["job"])), whole and len(tried) <= JOBS


def by_node(attempts: Iterable[FailedAttempt]) -> list[NodeFailures]:
    """The failures of each node, with suspect nodes first and then by number of failed attempts."""
    nodes: dict[str, list[FailedAttempt]] = {}
    for attempt in attempts:
        nodes.setdefault(attempt["node"], []).append(attempt)
    found = (_of_node(node, failed) for node, failed in nodes.items())
    return sorted(found, key=lambda row: (not row["suspect"], -row["attempts"], row["node"]))


def _of_node(node: str, failed: list[FailedAttempt]) -> NodeFailures:
    jobs = len({attempt["job"] for attempt in failed})
    elsewhere = len(
        {
            attempt["job"]
            for attempt in failed
            if attempt["state"] == "completed" and attempt["worker"] not in (None, node)
        }
    )
    suspect = elsewhere >= max(LEAST_ELSEWHERE, jobs / 2)
    return {"node": node, "attempts": len(failed), "jobs": jobs, "succeeded_elsewhere": elsewhere, "suspect": suspect}
