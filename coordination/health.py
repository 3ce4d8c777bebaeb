"""Pure functions that decide whether the queue is healthy. `coordination.alerts` raises the resulting alerts.

A dead node counts as a breach for only an hour, so that an abandoned machine does not mask other problems. The message
continues to name it.

Some thresholds are durations that a new leader has not had time to observe. It therefore starts from the active alerts,
and clears a breach only when it has seen that the cause is gone.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass, field
from typing import Annotated, Any

from typing_extensions import TypedDict

from config.settings import HealthSettings
from coordination import alert_catalogue as alerts
from coordination.findings.finding import Finding
from coordination.responses import says
from coordination.wording import count, span


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueHealthInputs:
    """The inputs of the health check. Ages are in seconds, and None means never."""

    pending: int
    stuck: int
    completed_hour: int
    failed_hour: int
    since_completion: float | None
    since_pending: float | None  # how long work has been pending continuously
    depth_over_for: float  # how long the depth has been over its limit
    over_quota: int = 0  # pending jobs that their quotas hold back, which is no sign of trouble
    in_progress: int = 0
    workers: int = 0  # nodes that are requesting work
    join_at: str = ""  # an address that new nodes can join
    watched_for: float = float("inf")  # how long this leader has monitored the activity of jobs
    stuck_seconds: float = 3600.0  # a job that is inactive for this long is stuck


class QueueHealthDetails(TypedDict):
    queue_depth: int
    stuck_jobs: int
    failure_rate: Annotated[float, says("fraction of the last hour's finished jobs that failed")]
    time_since_completion: Annotated[float | None, says("seconds; null: no job was ever completed")]
    breaches: Annotated[dict[alerts.AlertName, str], says("the limits that are exceeded, each with a message")]


class QueueHealth(TypedDict):
    is_healthy: bool
    message: str
    details: QueueHealthDetails


@dataclass(frozen=True, slots=True)
class HealthVerdict:
    """The result of `judge`. `breaches` maps the name of each alert that should be active to its message."""

    breaches: dict[alerts.AlertName, str] = field(default_factory=dict)

    @property
    def is_healthy(self) -> bool:
        return not self.breaches

    @property
    def message(self) -> str:
        return "; ".join(self.breaches.values()) or "healthy"

    def as_json(self, figures: QueueHealthInputs) -> QueueHealth:
        finished = figures.completed_hour + figures.failed_hour
        return {
            "is_healthy": self.is_healthy,
            "message": self.message,
            "details": {
                "queue_depth": figures.pending,
                "stuck_jobs": figures.stuck,
                "failure_rate": round(figures.failed_hour / finished, 4) if finished else 0.0,
                "time_since_completion": figures.since_completion,
                "breaches": dict(self.breaches),
            },
        }


NEWS_SECONDS = 3600.0  # how long a dead node counts as a breach
MAX_DEAD_NAMED = 5


def with_dead_nodes(health: QueueHealth, active: Iterable[Mapping[str, Any]], now: float) -> QueueHealth:
    """Adds the dead nodes to a verdict; `active` are the active alerts. `now` is unix seconds."""
    dead = [row for row in active if str(row["alert"]).startswith(alerts.NODE_DEAD.name) and not row.get("over")]
    if not dead:
        return health
    messages = {alert["alert"]: Finding.of_alert(alert["alert"], str(alert["message"])).says for alert in dead}
    recent = {alert["alert"] for alert in dead if now - alert["since"] < NEWS_SECONDS}
    more = [f"{len(messages) - MAX_DEAD_NAMED} more nodes are dead"] if len(messages) > MAX_DEAD_NAMED else []
    of_queue = [] if recent and health["is_healthy"] else [health["message"]]
    message = "; ".join([*of_queue, *list(messages.values())[:MAX_DEAD_NAMED], *more])
    breaches = {**health["details"]["breaches"], **{name: messages[name] for name in messages if name in recent}}
    return {
        "is_healthy": health["is_healthy"] and not recent,
        "message": message,
        "details": {**health["details"], "breaches": breaches},
    }


OLD_SECONDS = 5.0  # an election takes 1 to 2 s, so an older copy may be outdated


def from_a_copy(health: QueueHealth, age: float | None) -> QueueHealth:
    """Marks a verdict as unhealthy if it comes from an outdated copy of the queue while there is no leader.
    `age` is the number of seconds since the copy was known to be current, or None if it never was."""
    if age is not None and age <= OLD_SECONDS:
        return health
    reason = "no leader is reachable; " + (
        "the state of the queue is unknown" if age is None else f"this data is {age:.0f} s old"
    )
    message = reason if health["is_healthy"] else f"{reason}: {health['message']}"
    breaches = {alerts.NO_LEADER.name: reason, **health["details"]["breaches"]}
    return {"is_healthy": False, "message": message, "details": {**health["details"], "breaches": breaches}}


def judge(figures: QueueHealthInputs, limits: HealthSettings, standing: Set[str] = frozenset()) -> HealthVerdict:
    """Finds every threshold that is exceeded. `standing` has the names of the queue's active alerts."""
    breaches: dict[alerts.AlertName, str] = {}
    deep_for, eligible = figures.depth_over_for, max(figures.pending - figures.over_quota, 0)
    if eligible > limits.queue_depth and deep_for >= limits.queue_depth_seconds:
        breaches[alerts.QUEUE_DEPTH.name] = (
            f"{figures.pending} jobs pending, over {limits.queue_depth} for {span(deep_for)}: {_pace(figures)}"
        )
    elif eligible > limits.queue_depth and alerts.QUEUE_DEPTH.name in standing:
        breaches[alerts.QUEUE_DEPTH.name] = (
            f"{figures.pending} jobs pending, still over {limits.queue_depth}: {_pace(figures)}"
        )
    if figures.stuck > limits.stuck_jobs:
        breaches[alerts.STUCK_JOBS.name] = (
            f"{figures.stuck} jobs are inactive, more than {limits.stuck_jobs}: p2pctl jobs stuck"
        )
    elif alerts.STUCK_JOBS.name in standing and not _can_judge_stuck_jobs(figures, limits):
        breaches[alerts.STUCK_JOBS.name] = f"more than {limits.stuck_jobs} jobs were inactive under the previous leader"
    finished = figures.completed_hour + figures.failed_hour
    if finished >= limits.failure_rate_least and figures.failed_hour / finished > limits.failure_rate:
        breaches[alerts.FAILURE_RATE.name] = f"{figures.failed_hour} of {finished} jobs failed in the last hour"
    stood = alerts.TIME_SINCE_COMPLETION.name in standing
    idle = _idle_for(figures, stood)
    if eligible and idle > limits.idle_seconds:
        breaches[alerts.TIME_SINCE_COMPLETION.name] = f"work is pending and nothing completed for {idle / 60:.0f} min"
    elif eligible and stood and figures.since_completion is None:
        breaches[alerts.TIME_SINCE_COMPLETION.name] = "work is pending and nothing has ever completed"
    return HealthVerdict(breaches)


def _pace(figures: QueueHealthInputs) -> str:
    """Estimates how long the pending jobs will take, and explains how to add a node."""
    ended = figures.completed_hour + figures.failed_hour
    pace = (
        f"at the last hour's rate they will take {span(3600 * figures.pending / ended)}"
        if ended
        else "none has finished"
    )
    peers = f" --peers {figures.join_at}" if figures.join_at else ""
    return f"{pace} on {count(figures.workers, 'node')}. To add a node, run on its machine: p2pctl node start{peers}"


def _can_judge_stuck_jobs(figures: QueueHealthInputs, limits: HealthSettings) -> bool:
    """Whether this leader has monitored jobs for long enough, or too few are running to exceed the limit."""
    return figures.watched_for >= figures.stuck_seconds or figures.in_progress <= limits.stuck_jobs


def _idle_for(figures: QueueHealthInputs, stood: bool) -> float:
    """The seconds without a completion while work was pending. If the alert is already active (`stood`), the time for
    which work has been pending is ignored."""
    since_completion, since_pending = figures.since_completion, figures.since_pending
    if stood and since_completion is not None:
        return since_completion
    if since_pending is None:
        return 0.0
    return since_pending if since_completion is None else min(since_completion, since_pending)
