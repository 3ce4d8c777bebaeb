"""What each series, loop and schedule is doing now, and why it has stopped if it has. Pure.

This only describes the work. `recurring_work` decides when a stop deserves an alert.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Annotated, Literal, NamedTuple, NotRequired

from typing_extensions import TypedDict

from coordination.jobs.kinds import Kind
from coordination.jobs.schedules import UNSUBMITTED, ScheduleRecord
from coordination.leader.auto_submit.population import KindCounts, SeriesState, trouble_of, wait_of
from coordination.reads.error_groups import last_line
from coordination.reads.streaks import Streak, Unstarted
from coordination.responses import At, says
from coordination.wording import count

# With many jobs at a time, one failure among them does not stop the flow.
FAILURES_AMONG_MANY = 3

State = Literal["running", "queued", "waiting", "stopped", "off", "done"]


class FlowActivity(TypedDict):
    state: Annotated[
        State,
        says(
            "queued: its jobs have no node yet; waiting: no job is due; stopped: its jobs fail or cannot be submitted; "
            "off: switched off or paused by a user; done: it has reached its `total` or `until`"
        ),
    ]
    why: Annotated[str, says("the cause of a stop, or what it waits for; may be empty")]
    why_code: NotRequired[Annotated[str, says("the `diagnosis.code` of `job`, if `why` says why that job is pending")]]
    job: Annotated[str | None, says("the job that `why` is about")]
    running: Annotated[int, says("number of its jobs that are claimed or running")]
    queued: Annotated[int, says("number of its other unfinished jobs")]
    queued_at: Annotated[At | None, says("since when the oldest has waited for a node; null unless it is pending")]


class UnfinishedJobs(NamedTuple):
    """The unfinished jobs of a series, loop or schedule."""

    running: int = 0
    queued: int = 0
    oldest: Unstarted | None = None  # if the oldest is pending


@dataclass(frozen=True, kw_only=True)
class PopulatorView:
    """What the populator knows beyond the queue. Keys are the names of kinds and the groups of loops."""

    counts: Mapping[str, KindCounts] = field(default_factory=dict)
    totals: Mapping[str, int] = field(default_factory=dict)  # these override the kinds' own
    reasons: Mapping[str, str] = field(default_factory=dict)
    off: frozenset[str] = frozenset()
    stopped: frozenset[str] = frozenset()


def of_series(
    name: str, kind: Kind, key: str, populator: PopulatorView, jobs: UnfinishedJobs, streak: Streak | None
) -> FlowActivity:
    """`name` is that of the kind, and `key` that of the series."""
    rule, counts = kind.populate, populator.counts.get(name, KindCounts())
    assert rule is not None
    series, reason = counts.series.get(key, SeriesState()), populator.reasons.get(name, "")
    total = populator.totals.get(name, rule.total)
    if name in populator.off:
        return _activity("off", reason, jobs)
    if total is not None and counts.submitted_ever >= total and not jobs.running + jobs.queued:
        return _activity("done", f"all {count(total, 'job')} of its `total` were submitted", jobs)
    if streak is not None and streak.failures >= failures_to_stop(kind):
        return _failing(streak, "job", jobs)
    if name in populator.stopped:
        return _activity("stopped", reason, jobs)
    if trouble := trouble_of(series):
        return _activity("stopped", trouble, jobs, series.failed_job)
    return _unhindered(jobs, wait_of(series, rule, force=False) if kind.trigger else reason)


def of_loop(
    group: str, populator: PopulatorView, jobs: UnfinishedJobs, streak: Streak | None, *, is_over: bool
) -> FlowActivity:
    reason = populator.reasons.get(group, "")
    if group in populator.off or is_over:
        return _activity("done" if is_over else "off", reason, jobs)
    if group in populator.stopped:
        return _activity("stopped", reason, jobs, streak.job if streak else None)
    if streak is not None and streak.failures:
        return _failing(streak, "iteration", jobs)
    return _activity("running", reason, jobs) if jobs.running else _unhindered(jobs, reason)


def of_schedule(row: ScheduleRecord, jobs: UnfinishedJobs, streak: Streak | None) -> FlowActivity:
    if row["next_due_at"] is None:
        return _activity("off", "it is paused" if row["schedule"].get("enabled") is False else "it is never due", jobs)
    if (note := row["note"] or "").startswith(UNSUBMITTED):
        return _activity("stopped", note, jobs)
    if streak is not None and streak.failures:
        return _failing(streak, "run", jobs)
    return _unhindered(jobs, "")


def failures_to_stop(kind: Kind) -> int:
    """In a row, of one series."""
    return 1 if kind.trigger else FAILURES_AMONG_MANY


def failures_in_words(streak: Streak, unit: str) -> str:
    failed = f"the last {unit if streak.failures == 1 else count(streak.failures, unit)} failed"
    if not streak.failures:
        failed = "it failed under an earlier definition"
    return f"{failed}: {last_line(streak.error) or 'no error message'}"


def _failing(streak: Streak, unit: str, jobs: UnfinishedJobs) -> FlowActivity:
    return _activity("stopped", failures_in_words(streak, unit), jobs, streak.job)


def _unhindered(jobs: UnfinishedJobs, wait: str) -> FlowActivity:
    if jobs.running:
        return _activity("running", "", jobs)
    if jobs.queued:
        return _activity("queued", "", jobs, jobs.oldest.job if jobs.oldest else None)
    return _activity("waiting", wait, jobs)


def _activity(state: State, why: str, jobs: UnfinishedJobs, job: str | None = None) -> FlowActivity:
    queued_at = jobs.oldest.since_ms / 1000 if jobs.oldest else None
    return FlowActivity(
        state=state, why=why, job=job or None, running=jobs.running, queued=jobs.queued, queued_at=queued_at
    )
