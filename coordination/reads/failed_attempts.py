"""Counts failed attempts by node, including those of jobs that succeeded later.

A job's record shows only its newest attempt, which hides a node whose failed jobs complete elsewhere, so this module
reads the histories. It only reports. `coordination.scheduling.failing_nodes` finds the nodes to cordon.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from heapq import nlargest
from typing import Any, NamedTuple

from coordination.causes import RETRY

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


class FailedAttempt(NamedTuple):
    """A failed attempt, with the current state of its job."""

    job: str
    attempt: int
    node: str
    at_ms: int
    cause: str
    state: str
    worker: str | None  # the job's current or last worker


@dataclass(slots=True)
class NodeFailures:
    """The failures on one node."""

    node: str
    attempts: int = 0
    jobs: set[str] = field(default_factory=set)
    elsewhere: set[str] = field(default_factory=set)  # of these jobs, those that have succeeded on another node

    @property
    def is_suspect(self) -> bool:
        """Whether the node is more likely at fault than the jobs."""
        return len(self.elsewhere) >= max(LEAST_ELSEWHERE, len(self.jobs) / 2)


def failed_attempts(execute: Callable[[str, Any], Any], since_ms: int) -> tuple[list[FailedAttempt], bool]:
    """The attempts that failed since `since_ms`, newest first, and whether the list is complete. Only the newest jobs
    are examined. `execute` runs a query."""
    tried: list[tuple[int, int, str, str, str | None]] = []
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
                found.append(FailedAttempt(job, attempt, node, at_ms, reason.removeprefix(RETRY), state, worker))
    return sorted(found, key=lambda one: (-one.at_ms, one.job)), whole and len(tried) <= JOBS


def by_node(attempts: Iterable[FailedAttempt]) -> list[NodeFailures]:
    """The failures of each node, with suspect nodes first and then by number of failed attempts."""
    nodes: dict[str, NodeFailures] = {}
    for one in attempts:
        node = nodes.setdefault(one.node, NodeFailures(one.node))
        node.attempts += 1
        node.jobs.add(one.job)
        if one.state == "completed" and one.worker not in (None, one.node):
            node.elsewhere.add(one.job)
    return sorted(nodes.values(), key=lambda node: (not node.is_suspect, -node.attempts, node.node))
