"""Pure functions that decide whether the queue is healthy. `coordination.alerts` raises the resulting alerts.

A dead node counts as a breach for only an hour, so that an abandoned machine does not mask other problems. The message
continues to name it.

Some thresholds are durations that a new leader has not had time to observe. It therefore starts from the active alerts,
and clears a breach only when it has seen that the cause is gone.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass
from typing import Annotated, Any

from typing_extensions import TypedDict

from config.settings import HealthSettings
from coordination import alert_catalogue as alerts
from coordination.alert_catalogue import alert_finding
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
    held_back: int = 0  # pending jobs that are no sign of trouble: those over a quota, and surplus instances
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


def queue_health(findings: Iterable[Finding], figures: QueueHealthInputs) -> QueueHealth:
    """The API's verdict on the queue, from the result of `judge`."""
    breaches, finished = alerts.as_alerts(findings), figures.completed_hour + figures.failed_hour
    return {
        "is_healthy": not breaches,
        "message": "; ".join(breaches.values()) or "healthy",
        "details": {
            "queue_depth": figures.pending,
            "stuck_jobs": figures.stuck,
            "failure_rate": round(figures.failed_hour / finished, 4) if finished else 0.0,
            "time_since_completion": figures.since_completion,
            "breaches": breaches,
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


def judge(figures: QueueHealthInputs, limits: HealthSettings, standing: Set[str] = frozenset()) -> list[Finding]:
    """Finds every threshold that is exceeded. `standing` has the names of the queue's active alerts."""
    found = []
    deep_for, eligible = figures.depth_over_for, max(figures.pending - figures.held_back, 0)
    if eligible > limits.queue_depth and deep_for >= limits.queue_depth_seconds:
        problem = f"{figures.pending} jobs pending, over {limits.queue_depth} for {span(deep_for)}: {_pace(figures)}"
        found.append(alert_finding(alerts.QUEUE_DEPTH.name, problem, _how_to_add_a_node(figures)))
    elif eligible > limits.queue_depth and alerts.QUEUE_DEPTH.name in standing:
        problem = f"{figures.pending} jobs pending, still over {limits.queue_depth}: {_pace(figures)}"
        found.append(alert_finding(alerts.QUEUE_DEPTH.name, problem, _how_to_add_a_node(figures)))
    if figures.stuck > limits.stuck_jobs:
        problem = f"{figures.stuck} jobs are inactive, more than {limits.stuck_jobs}: p2pctl jobs stuck"
        found.append(alert_finding(alerts.STUCK_JOBS.name, problem))
    elif alerts.STUCK_JOBS.name in standing and not _can_judge_stuck_jobs(figures, limits):
        problem = f"more than {limits.stuck_jobs} jobs were inactive under the previous leader"
        found.append(alert_finding(alerts.STUCK_JOBS.name, problem))
    finished = figures.completed_hour + figures.failed_hour
    if finished >= limits.failure_rate_least and figures.failed_hour / finished > limits.failure_rate:
        problem = f"{figures.failed_hour} of {finished} jobs failed in the last hour"
        found.append(alert_finding(alerts.FAILURE_RATE.name, problem))
    stood = alerts.TIME_SINCE_COMPLETION.name in standing
    idle = _idle_for(figures, stood)
    if eligible and idle > limits.idle_seconds:
        problem = f"work is pending and nothing completed for {idle / 60:.0f} min"
        found.append(alert_finding(alerts.TIME_SINCE_COMPLETION.name, problem))
    elif eligible and stood and figures.since_completion is None:
        problem = "work is pending and nothing has ever completed"
        found.append(alert_finding(alerts.TIME_SINCE_COMPLETION.name, problem))
    return found


def _pace(figures: QueueHealthInputs) -> str:
    """Estimates how long the pending jobs will take."""
    ended = figures.completed_hour + figures.failed_hour
    pace = (
        f"at the last hour's rate they will take {span(3600 * figures.pending / ended)}"
        if ended
        else "none has finished"
    )
    return f"{pace} on {count(figures.workers, 'node')}"


def _how_to_add_a_node(figures: QueueHealthInputs) -> str:
    peers = f" --peers {figures.join_at}" if figures.join_at else ""
    return f"to add a node, run on its machine: p2pctl node start{peers}"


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
