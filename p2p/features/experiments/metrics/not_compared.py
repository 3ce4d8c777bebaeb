"""Warnings about an attempt with ``stop_early`` whose metric is missing, which usually means that it is misspelled."""

from __future__ import annotations

import time
from collections.abc import Collection

from coordination.job_warnings import NOT_COMPARED, JobWarning
from coordination.jobs.experiments import halving
from coordination.jobs.experiments.metric_patterns import similar
from coordination.wording import few
from p2p.features.experiments.metrics.collector import MetricCollector
from p2p.worker.attempt.local_job import LocalJob

PATIENCE_SECONDS = 600.0
MOST_NAMED = 20


def while_running(job: LocalJob, collector: MetricCollector) -> list[JobWarning]:
    """Most programs report other metrics long before their first validation, so at first only a similar name counts."""
    if not (text := job.spec.stop_early):
        return []
    metric, names = halving.parse(text).objective.metric, collector.extents()
    is_late = time.time() - (job.started_ms or 0) / 1000 > PATIENCE_SECONDS
    return [_missing("has not", metric, names)] if metric not in names and (is_late or similar(metric, names)) else []


def at_end(job: LocalJob, collector: MetricCollector) -> list[JobWarning]:
    """For an attempt that ran to its end. A later attempt may have had only a few reports left to make."""
    if not (text := job.spec.stop_early):
        return []
    rule = halving.parse(text)
    metric = rule.objective.metric
    if not (count := len(collector.series(metric))):
        return [_missing("never", metric, collector.extents())]
    if count < rule.after and job.attempt == 1:
        times = "once" if count == 1 else f"{count:,} times"
        text = f"it reported {metric!r} only {times}, and the first rung is at {rule.after:,} reports"
        return [NOT_COMPARED(text, metric=metric)]
    return []


def _missing(negation: str, metric: str, names: Collection[str]) -> JobWarning:
    start = f"it {negation} reported {metric!r}"
    if not names:
        return NOT_COMPARED(f"{start} or any other metric", metric=metric)
    ordered = list(dict.fromkeys([*similar(metric, names), *sorted(names)]))
    return NOT_COMPARED(f"{start}, only {few(ordered, MOST_NAMED)}", metric=metric)
