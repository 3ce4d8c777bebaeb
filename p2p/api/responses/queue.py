"""Responses about the queue, the populator, daemons, alerts and schedules."""

from __future__ import annotations

from typing import Annotated, Any, Literal, NotRequired

from typing_extensions import TypedDict

from coordination.daemon_types import DaemonState
from coordination.jobs.records import StateCounts
from coordination.jobs.states import JobState
from coordination.responses import AsOf, At, says


class ActiveWorker(TypedDict):
    """A worker with a heartbeat within the last lease time."""

    node: str
    last_heartbeat: At
    assigned: Annotated[int, says("number of jobs in progress")]
    completed: int
    failed: int


class QueueHealthDetails(TypedDict):
    queue_depth: int
    stuck_jobs: int
    failure_rate: Annotated[float, says("fraction of the last hour's finished jobs that failed")]
    time_since_completion: Annotated[float | None, says("seconds; null: no job was ever completed")]
    breaches: Annotated[dict[str, str], says("the limits that are exceeded, each with a message")]


class QueueHealth(TypedDict):
    is_healthy: bool
    message: str
    details: QueueHealthDetails


class StandingAlert(TypedDict):
    """An active alert on the responding node."""

    alert: str
    severity: Literal["info", "warning", "critical"]
    message: str
    source: Annotated[str, says("`operator`, or the component that raised the alert and will clear it")]
    since: At
    over: Annotated[bool, says("whether the problem is gone; the alert clears soon unless it recurs")]
    rank: Annotated[int, says("sort key by importance; 0 is the most serious")]


class QueueFigures(TypedDict):
    """An overview of the queue."""

    pending: int
    in_progress: Annotated[int, says("claimed and running")]
    waiting: Annotated[int, says("jobs that wait for dependencies, a start time or a retry delay")]
    array_members_to_come: Annotated[
        int, says("array members that have no record yet; not included in the other counts")
    ]
    completed_hour: int
    failed_hour: int
    active_workers: int
    workers: list[ActiveWorker]
    stalled: Annotated[int, says("jobs in progress that show no activity")]
    oldest_item_age_seconds: Annotated[float, says("age of the oldest pending job; 0 if there is none")]
    by_kind: Annotated[dict[str, dict[str, int]], says("jobs by kind and state")]
    by_group: Annotated[dict[str, dict[str, int]], says("jobs by group and state")]
    by_state: StateCounts
    totals: Annotated[
        dict[str, dict[str, int]],
        says("all-time counts of submitted, completed, failed, cancelled and retried jobs, by kind"),
    ]
    health: QueueHealth
    alerts: list[StandingAlert]


class QueueStatus(QueueFigures):
    """An overview of the queue, with its freshness."""

    as_of: AsOf


class EndsByMinute(TypedDict):
    """The number of jobs in each minute."""

    submitted: list[int]
    completed: list[int]
    failed: list[int]
    cancelled: list[int]
    retried: list[int]


class Quantiles(TypedDict):
    """Durations in seconds, for each minute. A value is null if there was nothing to measure."""

    median: list[float | None]
    p90: list[float | None]


class QueueHistory(TypedDict):
    """The queue minute by minute."""

    minutes: Annotated[list[int], says("start of each minute in unix seconds, oldest first; the last is incomplete")]
    total: EndsByMinute
    kinds: Annotated[dict[str, EndsByMinute], says("by kind")]
    pending: Annotated[list[int | None], says("pending jobs at the end of each minute; null if not measured")]
    wait_seconds: Annotated[Quantiles, says("time from pending to started")]
    run_seconds: Quantiles
    as_of: AsOf


class FailureReason(TypedDict):
    """One reason why jobs failed. Errors that differ only in numbers are the same reason."""

    error: Annotated[str, says("last line of the newest such error")]
    jobs: Annotated[int, says("number of jobs")]
    kinds: Annotated[list[str], says("up to five kinds of these jobs, most frequent first")]
    workers: Annotated[list[str], says("up to five workers of these jobs, most frequent first")]
    worker_count: Annotated[int, says("number of distinct workers")]
    first_at: At
    last_at: At
    newest: Annotated[str, says("the id of the newest of these jobs")]


class PendingReason(TypedDict):
    """One reason why jobs are pending."""

    why: Annotated[str, says("the reason, as in a job's `why_pending`")]
    jobs: Annotated[int, says("number of jobs")]
    next: Annotated[str, says("id of the first of these jobs in the queue")]
    since: Annotated[At, says("submission time of the job in `next`")]


class Reasons(TypedDict):
    """Failed and pending jobs, grouped by reason."""

    failed: Annotated[list[FailureReason], says("most frequent first")]
    failures_looked_at: Annotated[int, says("number of failures examined; only the newest if there are very many")]
    pending: Annotated[list[PendingReason], says("most frequent first; empty unless the leader responds")]
    as_of: AsOf


class NodeAlert(TypedDict):
    """An active alert on a node."""

    node: str
    alert: str
    severity: Literal["info", "warning", "critical"]
    message: str
    since: At
    source: str
    over: Annotated[bool, says("whether the problem is gone; the alert clears soon unless it recurs")]
    rank: Annotated[int, says("sort key by importance; 0 is the most serious")]


class Alerts(TypedDict):
    alerts: Annotated[list[NodeAlert], says("oldest first")]
    unreachable: Annotated[list[str], says("nodes that have alerts but did not respond")]
    as_of: AsOf


class Assignment(TypedDict):
    """The job counts of one worker."""

    assigned: Annotated[int, says("number of jobs in progress")]
    completed: int
    failed: int
    last_heartbeat: At | None


class Cleared(TypedDict):
    cleared: Annotated[int, says("number of jobs cleared")]
    user: NotRequired[Annotated[str, says("for a member: the name to whose jobs the request was limited")]]


class Purged(TypedDict):
    purged: Annotated[int, says("number of jobs deleted")]
    pinned: NotRequired[Annotated[int, says("number of jobs kept because they are pinned, if any")]]


class Retried(TypedDict):
    retried: Annotated[int, says("number of jobs retried")]
    user: NotRequired[Annotated[str, says("for a member: the name to whose jobs the request was limited")]]


class Released(TypedDict):
    released: Annotated[int, says("number of jobs released")]
    ids: list[str]


class PopulatorTarget(TypedDict):
    """The populator's target for one kind, and the current counts."""

    pending: Annotated[int, says("target number of unfinished jobs")]
    unfinished: Annotated[int, says("current number of unfinished jobs")]
    total: Annotated[int | None, says("limit on the total number of jobs; null: no limit")]
    submitted: Annotated[int, says("total number of jobs submitted, by any user")]
    every_seconds: Annotated[float, says("minimum interval between two refills")]


class PopulatorDetails(TypedDict):
    last_populate_time: At | None
    items_added_hour: int
    enabled: bool
    kinds: Annotated[dict[str, str], says("why jobs were or were not added, by kind")]
    targets: Annotated[dict[str, PopulatorTarget], says("by kind, for the kinds that the populator fills")]
    last_error: str | None
    daemon: DaemonState


class PopulatorHealth(TypedDict):
    is_healthy: bool
    message: str
    details: PopulatorDetails


class Added(TypedDict):
    added: Annotated[int, says("number of jobs added")]


class DaemonRecord(TypedDict):
    """A background loop of a node."""

    state: DaemonState
    since: At
    restarts: int
    quick_deaths: Annotated[
        int, says("consecutive failures soon after a start; after too many, a manual start is needed")
    ]
    last_error: str | None


class DaemonDone(DaemonRecord):
    """A background loop after it was started, stopped or restarted."""

    daemon: str


class AlertRaised(TypedDict):
    alert: str
    raised: Annotated[bool, says("false if it was already active with at least this severity")]


class AlertCleared(TypedDict):
    alert: str
    cleared: Annotated[bool, says("false if it was not active")]


class ScheduleRecord(TypedDict):
    """A recurring job."""

    name: str
    origin: Annotated[Literal["file", "api"], says("file: defined in jobs.yaml, and can only be changed there")]
    schedule: Annotated[dict[str, Any], says("the definition as written, without defaults")]
    next_due_at: Annotated[At | None, says("null: never")]
    changed_at: At
    runs: int
    skipped: Annotated[int, says("runs that were skipped because the previous one was unfinished")]
    last_due_at: At | None
    last_job: str | None
    last_state: Annotated[JobState | None, says("state of `last_job`; null if there is none or it was deleted")]
    note: Annotated[str | None, says("why the last run was skipped or rejected")]
    as_of: NotRequired[AsOf]


class ScheduleList(TypedDict):
    schedules: list[ScheduleRecord]
    as_of: AsOf


class Dropped(TypedDict):
    dropped: Annotated[str, says("the schedule's name")]
