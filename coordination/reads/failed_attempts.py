"""Counts failed attempts where they happened, also those of jobs that succeeded later.

A job's record has only its newest attempt, so a node that fails every other job once looks well there: its jobs
complete elsewhere. Their histories have it all. Decides which attempts count as failed, and how much is looked at;
decides nothing about nodes (`coordination.scheduling.failing_nodes` does, by the minute).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from heapq import nlargest
from typing import Any, NamedTuple

from coordination.queue.causes import RETRY

ROWS = 10_000  # of each state, the newest: most have had one attempt, and cost little
JOBS = 1_000  # with more attempts, whose histories are read
LEAST_ELSEWHERE = 3  # jobs that succeeded on another node, before this one is to be looked at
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
    """An attempt that has failed, and how its job is now."""

    job: str
    attempt: int
    node: str
    at_ms: int
    cause: str
    state: str
    worker: str | None  # that has the job now, or had it last


@dataclass(slots=True)
class NodeFailures:
    """What has failed on one node."""

    node: str
    attempts: int = 0
    jobs: set[str] = field(default_factory=set)
    elsewhere: set[str] = field(default_factory=set)  # of these jobs, those that have succeeded on another node

    @property
    def is_suspect(self) -> bool:
        """Whether the node is rather at fault than the jobs."""
        return len(self.elsewhere) >= max(LEAST_ELSEWHERE, len(self.jobs) / 2)


def failed_attempts(execute: Callable[[str, Any], Any], since_ms: int) -> tuple[list[FailedAttempt], bool]:
    """The attempts that have failed since then, the newest first; and whether that is all of them. If there are very
    many jobs, only the newest are looked at. `execute` asks the queue's tables."""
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
    """What has failed on each node: first those that are suspect, then those with most failed attempts."""
    nodes: dict[str, NodeFailures] = {}
    for one in attempts:
        node = nodes.setdefault(one.node, NodeFailures(one.node))
        node.attempts += 1
        node.jobs.add(one.job)
        if one.state == "completed" and one.worker not in (None, one.node):
            node.elsewhere.add(one.job)
    return sorted(nodes.values(), key=lambda node: (not node.is_suspect, -node.attempts, node.node))
