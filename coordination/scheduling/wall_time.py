"""Decides whether a job fits into the time that a node has left (`work.ends_at`, such as a Slurm wall time). Pure.

A node reports in how many milliseconds it starts to leave, and the leader adds that to its own monotonic clock
(`PlannedNode.leaves_ms`), so the clocks of the two need not agree.

- ``may_run(lane.bound_ms, node, now)`` is whether a lane may start on a node at a monotonic time.
- ``longest_bound_ms(wall_seconds, notice_seconds)`` is the longest `Lane.bound_ms` that a new machine would accept.
"""

from __future__ import annotations

from coordination.scheduling.fit import PlannedNode

ENDS_SLACK_MS = 5_000  # time for an attempt to exit, beyond its time limit and grace period
# A machine needs time to install and start its node: this share of its wall time is assumed, up to a limit.
START_SHARE, LONGEST_START_SECONDS = 0.1, 300.0


def may_run(bound_ms: int, node: PlannedNode, at_ms: int) -> bool:
    """Whether a job that starts at `at_ms` reaches its time limit before the node starts to leave. A job without a
    limit (`bound_ms` 0) may start until then, and moves to another node if it has not finished."""
    return at_ms + bound_ms <= node.leaves_ms


def longest_bound_ms(wall_seconds: float, notice_seconds: float) -> int:
    """A machine with this wall time is expected to accept the lanes whose `bound_ms` is at most the result."""
    start_seconds = min(wall_seconds * START_SHARE, LONGEST_START_SECONDS)
    return max(round((wall_seconds - notice_seconds - start_seconds) * 1000), 0)


def bound_ms_of(timeout_seconds: float | None, grace_seconds: float) -> int:
    """The `Lane.bound_ms` of a job."""
    return round((timeout_seconds + grace_seconds) * 1000) + ENDS_SLACK_MS if timeout_seconds else 0
