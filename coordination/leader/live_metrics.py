"""The metrics of running attempts. Workers send them periodically, and the leader keeps them with the leases."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from coordination.leader.leases import LeaseTable


class LiveMetrics(NamedTuple):
    job: str
    attempt: int
    summary: bytes | None  # see `metric_summary.packed`
    warnings: tuple[str, ...]


def note(leases: LeaseTable, items: Iterable[LiveMetrics]) -> None:
    for item in items:
        lease = leases.by_job.get(item.job)
        if lease is not None and lease.attempt == item.attempt:
            lease.metrics, lease.metric_warnings = item.summary, tuple(item.warnings)


def summaries(leases: LeaseTable) -> dict[int, bytes]:
    """The `live` argument of `MetricReads`, by job number. Call it on the event loop."""
    return {lease.seq: lease.metrics for lease in leases.by_job.values() if lease.metrics is not None}
