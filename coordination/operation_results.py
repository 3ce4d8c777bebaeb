"""The types of the results of `coordination.operations`, except those of jobs. The HTTP API adds `as_of` to reads."""

from __future__ import annotations

from typing import Annotated, NotRequired

from typing_extensions import TypedDict

from coordination.alerts import StandingAlert
from coordination.daemon_manager import DaemonRecord
from coordination.findings.diagnosis import Diagnosis
from coordination.health import QueueHealth
from coordination.jobs.records import StateCounts
from coordination.jobs.schedules import ScheduleRecord
from coordination.reads.error_groups import Failure
from coordination.reads.failed_attempts import FailedAttempt, NodeFailures
from coordination.reads.timeline.slow_nodes import SlowNode
from coordination.responses import AsOf, At, says


class WorkerCounts(TypedDict):
    assigned: Annotated[int, says("number of jobs in progress")]
    completed: int
    failed: int


class ActiveWorker(WorkerCounts):
    """A worker with a heartbeat within the last lease time."""

    node: str
    last_heartbeat: At


class QueueFigures(TypedDict):
    """An overview of the queue."""

    pending: int
    in_progress: Annotated[int, says("claimed and running")]
    waiting: Annotated[int, says("jobs that wait for dependencies, a start time or a retry delay")]
    array_members_to_come: Annotated[
        int, says("runs of arrays that have no record yet; not included in the other counts")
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


class Assignment(WorkerCounts):
    """The job counts of one worker."""

    last_heartbeat: At | None


class StuckJob(TypedDict):
    """A job in progress that shows no activity, or has exceeded its lease or time limit."""

    id: str
    name: str | None
    kind: str
    worker: str
    attempt: int
    claimed_at: At
    started_at: At | None
    seconds_in_progress: float
    cause: str
    reason: Annotated[str, says("human-readable form of `cause`")]


class Stuck(TypedDict):
    jobs: list[StuckJob]


class FailedJobList(TypedDict):
    jobs: Annotated[list[Failure], says("newest first")]


class FailuresByNode(TypedDict):
    nodes: Annotated[list[NodeFailures], says("suspect nodes first, then by number of failed attempts")]
    attempts: Annotated[list[FailedAttempt], says("newest first")]
    whole: Annotated[bool, says("false if only the newest jobs were examined")]


class SlowNodeList(TypedDict):
    nodes: Annotated[list[SlowNode], says("the slowest first")]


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
    diagnosis: NotRequired[Diagnosis]
    jobs: Annotated[int, says("number of jobs")]
    next: Annotated[str, says("id of the first of these jobs in the queue")]
    since: Annotated[At, says("submission time of the job in `next`")]


class ReasonGroups(TypedDict):
    failed: Annotated[list[FailureReason], says("most frequent first")]
    failures_looked_at: Annotated[int, says("number of failures examined; only the newest if there are very many")]
    pending: Annotated[list[PendingReason], says("most frequent first; empty unless the leader responds")]


class Cleared(TypedDict):
    cleared: Annotated[int, says("number of jobs cleared")]
    user: NotRequired[Annotated[str, says("for a member: the name to whose jobs the request was limited")]]


class Purged(TypedDict):
    purged: Annotated[int, says("number of jobs deleted")]
    pinned: NotRequired[Annotated[int, says("number of jobs kept because they are pinned, if any")]]


class Retried(TypedDict):
    retried: Annotated[int, says("number of jobs retried")]
    revived: NotRequired[Annotated[list[str], says("the steps that their failures had cancelled, now requeued")]]
    user: NotRequired[Annotated[str, says("for a member: the name to whose jobs the request was limited")]]


class Released(TypedDict):
    released: Annotated[int, says("number of jobs released")]
    ids: list[str]


class Schedules(TypedDict):
    schedules: list[ScheduleRecord]


class Dropped(TypedDict):
    dropped: Annotated[str, says("the schedule's name")]


class Cordon(TypedDict, total=False):
    cordoned: bool
    drain_deadline: At | None
    marked_at: At | None
    mark_reason: str | None
    jobs_left: int
    drained: Annotated[bool, says("whether the drain is complete, so the node can be restarted")]


class Marks(Cordon, total=False):
    draining: bool


class Added(TypedDict):
    added: Annotated[int, says("number of jobs added")]


class DaemonDone(DaemonRecord):
    """A background loop after it was started, stopped or restarted."""

    daemon: str
    warnings: Annotated[list[str], says("for the populator: why its jobs.yaml has not taken effect")]


class AlertRaised(TypedDict):
    alert: str
    raised: Annotated[bool, says("false if it was already active with at least this severity")]


class AlertCleared(TypedDict):
    alert: str
    cleared: Annotated[bool, says("false if it was not active")]
