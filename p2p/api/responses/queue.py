"""Answers about the queue as a whole, orders for it, the populator, daemons, alerts and schedules."""

from __future__ import annotations

from typing import Annotated, Any, Literal, NotRequired

from typing_extensions import TypedDict

from coordination.daemon_types import DaemonState
from coordination.jobs.job import JobState
from p2p.api.responses import AsOf, At, says
from p2p.api.responses.jobs import StateCounts


class ActiveWorker(TypedDict):
    """A worker with a heartbeat within the last lease time."""

    node: str
    last_heartbeat: At
    assigned: Annotated[int, says("jobs it has now")]
    completed: int
    failed: int


class QueueHealthDetails(TypedDict):
    queue_depth: int
    stuck_jobs: int
    failure_rate: Annotated[float, says("failed jobs among those that ended within the hour, 0 to 1")]
    time_since_completion: Annotated[float | None, says("seconds; null: no job was ever completed")]
    breaches: Annotated[dict[str, str], says("the limits that are exceeded, each with a message")]


class QueueHealth(TypedDict):
    is_healthy: bool
    message: str
    details: QueueHealthDetails


class StandingAlert(TypedDict):
    """An alert that stands on the node that answers."""

    alert: str
    severity: Literal["info", "warning", "critical"]
    message: str
    source: Annotated[str, says("who raised it: operator, or a part of the node, which clears it too")]
    since: At
    over: Annotated[bool, says("its condition is over, and it is cleared unless that comes back soon")]
    rank: Annotated[int, says("its place among all alerts, the worst first: 0 is the worst")]


class QueueFigures(TypedDict):
    """An overview of the queue."""

    pending: int
    in_progress: Annotated[int, says("claimed and running")]
    waiting: Annotated[int, says("for dependencies, for their time, or for their backoff")]
    array_members_to_come: Annotated[
        int, says("members of arrays that have no record yet; not counted in any other number")
    ]
    completed_hour: int
    failed_hour: int
    active_workers: int
    workers: list[ActiveWorker]
    stalled: Annotated[int, says("jobs in progress without a sign of life")]
    oldest_item_age_seconds: Annotated[float, says("of the oldest pending job; 0: there is none")]
    by_kind: Annotated[dict[str, dict[str, int]], says("jobs by kind and state")]
    by_group: Annotated[dict[str, dict[str, int]], says("jobs by group and state")]
    by_state: StateCounts
    totals: Annotated[
        dict[str, dict[str, int]], says("by kind: how many were ever submitted, completed, failed, cancelled, retried")
    ]
    health: QueueHealth
    alerts: list[StandingAlert]


class QueueStatus(QueueFigures):
    """An overview of the queue, and how fresh it is."""

    as_of: AsOf


class EndsByMinute(TypedDict):
    """The number of jobs in each minute."""

    submitted: list[int]
    completed: list[int]
    failed: list[int]
    cancelled: list[int]
    retried: list[int]


class Quantiles(TypedDict):
    """Seconds, for each minute; null where there was nothing to measure."""

    median: list[float | None]
    p90: list[float | None]


class QueueHistory(TypedDict):
    """The queue minute by minute."""

    minutes: Annotated[
        list[int], says("when each minute began, unix seconds, the oldest first; the last one is not over yet")
    ]
    total: EndsByMinute
    kinds: Annotated[dict[str, EndsByMinute], says("by kind")]
    pending: Annotated[list[int | None], says("at the end of each minute; null: not measured")]
    wait_seconds: Annotated[Quantiles, says("from pending to started")]
    run_seconds: Quantiles
    as_of: AsOf


class FailureReason(TypedDict):
    """One reason why jobs failed. Errors that differ only in numbers are the same reason."""

    error: Annotated[str, says("the last line of the newest of these errors")]
    jobs: Annotated[int, says("how many jobs")]
    kinds: Annotated[list[str], says("their kinds, the most frequent first; at most five")]
    workers: Annotated[list[str], says("their workers, the most frequent first; at most five")]
    worker_count: Annotated[int, says("on how many workers")]
    first_at: At
    last_at: At
    newest: Annotated[str, says("the id of the newest of these jobs")]


class PendingReason(TypedDict):
    """One reason why jobs are pending."""

    why: Annotated[str, says("in words, as `why_pending` of a job")]
    jobs: Annotated[int, says("how many jobs")]
    next: Annotated[str, says("the id of the job that is next")]
    since: Annotated[At, says("when that job was submitted")]


class Reasons(TypedDict):
    """Why jobs failed, and why others are pending: each reason once."""

    failed: Annotated[list[FailureReason], says("the most frequent first")]
    failures_looked_at: Annotated[int, says("how many failures were read; if there are very many, only the newest are")]
    pending: Annotated[list[PendingReason], says("the most frequent first; empty unless the leader answers")]
    as_of: AsOf


class NodeAlert(TypedDict):
    """An alert that stands on a node."""

    node: str
    alert: str
    severity: Literal["info", "warning", "critical"]
    message: str
    since: At
    source: str
    over: Annotated[bool, says("its condition is over, and it is cleared unless that comes back soon")]
    rank: Annotated[int, says("its place among all alerts, the worst first: 0 is the worst")]


class Alerts(TypedDict):
    alerts: Annotated[list[NodeAlert], says("the oldest first")]
    unreachable: Annotated[list[str], says("nodes that have alerts but could not be asked")]
    as_of: AsOf


class Assignment(TypedDict):
    """The numbers of jobs of one worker."""

    assigned: Annotated[int, says("jobs it has now")]
    completed: int
    failed: int
    last_heartbeat: At | None


class Cleared(TypedDict):
    cleared: Annotated[int, says("how many")]


class Purged(TypedDict):
    purged: Annotated[int, says("how many")]
    pinned: NotRequired[Annotated[int, says("how many stay because they are pinned, if any")]]


class Retried(TypedDict):
    retried: Annotated[int, says("how many")]


class Released(TypedDict):
    released: Annotated[int, says("how many")]
    ids: list[str]


class PopulatorTarget(TypedDict):
    """How many jobs of one kind the populator keeps in the queue, and how many there are."""

    pending: Annotated[int, says("how many unfinished jobs there should be")]
    unfinished: Annotated[int, says("how many there are now")]
    total: Annotated[int | None, says("how many are ever made at most; null: no limit")]
    submitted: Annotated[int, says("how many were ever submitted, by anybody")]
    every_seconds: Annotated[float, says("the shortest time between two fillings")]


class PopulatorDetails(TypedDict):
    last_populate_time: At | None
    items_added_hour: int
    enabled: bool
    kinds: Annotated[dict[str, str], says("by kind: why jobs were added, or not")]
    targets: Annotated[dict[str, PopulatorTarget], says("by kind, for the kinds that the populator fills")]
    last_error: str | None
    daemon: DaemonState


class PopulatorHealth(TypedDict):
    is_healthy: bool
    message: str
    details: PopulatorDetails


class Added(TypedDict):
    added: Annotated[int, says("how many jobs")]


class DaemonRecord(TypedDict):
    """A background loop of a node."""

    state: DaemonState
    since: At
    restarts: int
    quick_deaths: Annotated[
        int, says("failures soon after a start, in a row; after too many it stays failed until somebody starts it")
    ]
    last_error: str | None


class DaemonDone(DaemonRecord):
    """A background loop after an order."""

    daemon: str


class AlertRaised(TypedDict):
    alert: str
    raised: Annotated[bool, says("false: it stood already, with this severity or a higher one")]


class AlertCleared(TypedDict):
    alert: str
    cleared: Annotated[bool, says("false: it did not stand")]


class ScheduleRecord(TypedDict):
    """A recurring job."""

    name: str
    origin: Annotated[Literal["file", "api"], says("file: it is from jobs.yaml, and can only be changed there")]
    schedule: Annotated[dict[str, Any], says("as written, defaults left out")]
    next_due_at: Annotated[At | None, says("null: never")]
    changed_at: At
    runs: int
    skipped: Annotated[int, says("runs that were skipped because the one before was unfinished")]
    last_due_at: At | None
    last_job: str | None
    last_state: Annotated[JobState | None, says("of its last job; null: there was none, or it has been forgotten")]
    note: Annotated[str | None, says("why the last run was skipped or refused")]
    as_of: NotRequired[AsOf]


class ScheduleList(TypedDict):
    schedules: list[ScheduleRecord]
    as_of: AsOf


class Dropped(TypedDict):
    dropped: Annotated[str, says("the schedule's name")]
