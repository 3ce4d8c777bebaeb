"""Endpoints for the queue's status and bulk operations, the populator and the daemons."""

from __future__ import annotations

from urllib.parse import urlencode

from aiohttp import web
from pydantic import Field

from config.submitter import MAX_CHARS
from coordination import operation_results as results
from coordination.daemon_manager import DaemonRecord
from coordination.daemon_types import DaemonType
from coordination.health import from_a_copy
from coordination.jobs.field_types import KindName, Number, ShortWord, StrictModel, Text, Whole
from coordination.leader.auto_submit.health import PopulatorHealth
from coordination.leader.monitoring.flow_graph import Flows
from coordination.leader.monitoring.queue_stats import MINUTES, QueueStatsHistory
from coordination.operations import DEFAULT_STUCK_SECONDS
from coordination.responses import AsOf
from p2p.api.server import owner_filter, ownership
from p2p.api.server.context import answer, context
from p2p.api.server.operation import CONSISTENCY, FRESHNESS, Json, Relayed, fresh, integer, number, operation, string
from p2p.api.server.policy import ADMIN, LOCAL, MEMBER, PAGE, VIEWER, Policy, Routes
from p2p.api.server.relay import elsewhere, relay

routes = Routes()

OF_NODE = string("node", "the target node; by default this node")
DAEMON = {"type": ("name of the daemon", {"type": "string", "enum": [str(type) for type in DaemonType]})}
LAST_MINUTES = integer("minutes", "length of the period, in minutes before now", least=1, most=MINUTES, default=60)
PRINTED = dict.fromkeys(("kind", "group", "array", "error"), "it has printable characters only")
OF_ONE_USER = {"user": "it has printable characters only", **owner_filter.CHECKED}
THRESHOLD = number(
    "threshold_seconds", "only jobs in progress for at least this long; by default those that `stalled` counts"
)
DAY_HOURS = 24.0
HOURS = number("hours", "length of the period, in hours before now; by default 24")
FAILED_ON = string("node", "only attempts that failed on this node")
LIMIT = integer("limit", "maximum number of results", least=1, most=1_000, default=20)


class OfOneUser(StrictModel):
    """The fields that limit a bulk operation to one user's jobs. A member's request is always limited to their own."""

    user: Text | None = Field(None, min_length=1, max_length=MAX_CHARS, description="jobs of this user")
    mine: bool = Field(False, description="the caller's jobs")

    @property
    def owner(self) -> str | None:
        return ownership.user_filter(owner_filter.chosen(self.user, mine=self.mine))

    @property
    def implied(self) -> str | None:
        """The name that tells a member, in the response, that only their own jobs were considered."""
        return self.owner if ownership.is_restricted() else None


class ClearBody(OfOneUser):
    """The jobs to cancel."""

    include_running: bool = Field(False, description="also cancel claimed and running jobs")


class PurgeBody(StrictModel):
    """The failed jobs to delete."""

    max_age_hours: Number = Field(24.0, ge=0, le=1e6, description="minimum time since the failure")


class RetryBody(OfOneUser):
    """The failed jobs to retry. A job must match all of the given fields."""

    kind: KindName | None = Field(None, description="jobs of this kind")
    group: ShortWord | None = Field(None, description="jobs of this group")
    array: Text | None = Field(None, min_length=1, max_length=64, description="runs of this array")
    error: Text | None = Field(
        None, min_length=1, max_length=500, description="jobs with this error, as `/work_queue/reasons` shows it"
    )
    max_age_hours: Number | None = Field(
        None, ge=0, le=1e6, description="jobs that failed within this many hours; null: at any time"
    )
    limit: Whole | None = Field(
        None, ge=1, le=1_000_000, description="maximum number of jobs, newest first; null: a million"
    )


class InactiveBody(StrictModel):
    """The workers to remove."""

    threshold_seconds: Number = Field(300.0, ge=0, le=1e9, description="minimum time since the last heartbeat")


class StuckBody(StrictModel):
    """The stuck jobs to release."""

    threshold_seconds: Number = Field(
        DEFAULT_STUCK_SECONDS, ge=0, le=1e9, description="minimum time that a stuck job has been in progress"
    )


class PopulateBody(StrictModel):
    """The options of a populator run."""

    force: bool = Field(False, description="run even if the populator is disabled or not due")


class Nothing(StrictModel):
    """A body with no fields."""


class QueueHistory(QueueStatsHistory):
    """The queue minute by minute."""

    as_of: AsOf


class StuckJobs(results.Stuck):
    as_of: AsOf


class FailureList(results.FailedJobList):
    as_of: AsOf


class SlowNodes(results.SlowNodeList):
    """The nodes on which comparable runs were much slower."""

    as_of: AsOf


class FailedAttempts(results.FailuresByNode):
    """Failed attempts, by the node on which they ran."""

    as_of: AsOf


class Reasons(results.ReasonGroups):
    """Failed and pending jobs, grouped by reason."""

    as_of: AsOf


@routes.get("/work_queue_status", Policy(VIEWER, PAGE, tokenless=True))
@operation("queueStatus", fresh(), query=FRESHNESS)
async def work_queue_status(request: web.Request) -> Json[results.QueueStatus]:
    """Returns an overview of the queue: job counts by state and kind, workers, health and alerts."""
    as_of = await context(request).read_point(request, page=True)
    status = await context(request).operations.queue_status()
    if as_of["consistency"] == "stale":
        status["health"] = from_a_copy(status["health"], as_of["age_seconds"])
    return answer(request, {**status, "as_of": as_of}, as_of=as_of)


@routes.get("/work_assignment_status", Policy(VIEWER, PAGE, tokenless=True))
@operation("assignmentStatus", fresh(), query=FRESHNESS)
async def work_assignment_status(request: web.Request) -> Json[dict[str, results.Assignment]]:
    """Returns the numbers of assigned, completed and failed jobs, keyed by worker."""
    as_of = await context(request).read_point(request, page=True)
    return answer(request, await context(request).operations.assignment_status(), as_of=as_of)


@routes.get("/work_queue/history", Policy(VIEWER, PAGE, tokenless=True))
@operation("queueHistory", fresh(), query=(LAST_MINUTES, *FRESHNESS))
async def history(request: web.Request) -> Json[QueueHistory]:
    """Returns per-minute figures: jobs submitted and finished, queue depth, waiting and running times."""
    as_of = await context(request).read_point(request, page=True)
    history_body = await context(request).operations.history(LAST_MINUTES.of(request))
    return answer(request, {**history_body, "as_of": as_of}, as_of=as_of)


@routes.get("/work_queue/stuck", Policy(VIEWER, tokenless=True))
@operation("stuckJobs", fresh(), query=(THRESHOLD, *FRESHNESS))
async def stuck(request: web.Request) -> Json[StuckJobs]:
    """Lists stuck jobs."""
    as_of = await context(request).read_point(request)
    found = await context(request).operations.stuck(THRESHOLD.of(request))
    return answer(request, {**found, "as_of": as_of}, as_of=as_of)


@routes.get("/work_queue/failures", Policy(VIEWER, tokenless=True))
@operation("recentFailures", fresh(), query=(LIMIT, *FRESHNESS))
async def failures(request: web.Request) -> Json[FailureList]:
    """Lists the most recently failed jobs with their errors."""
    as_of = await context(request).read_point(request)
    found = await context(request).operations.failures(LIMIT.of(request))
    return answer(request, {**found, "as_of": as_of}, as_of=as_of)


@routes.get("/work_queue/failed_attempts", Policy(VIEWER, tokenless=True))
@operation("failedAttempts", fresh(), query=(FAILED_ON, HOURS, LIMIT, *FRESHNESS))
async def failed_attempts(request: web.Request) -> Json[FailedAttempts]:
    """Lists failed attempts by node, including those of jobs that succeeded later."""
    as_of = await context(request).read_point(request)
    found = await context(request).operations.failed_attempts(
        FAILED_ON.of(request), HOURS.of(request) or DAY_HOURS, LIMIT.of(request)
    )
    return answer(request, {**found, "as_of": as_of}, as_of=as_of)


@routes.get("/work_queue/slow_nodes", Policy(VIEWER))
@operation("slowNodes", fresh(), query=FRESHNESS)
async def slow_nodes(request: web.Request) -> Json[SlowNodes]:
    """Lists the nodes on which comparable runs were much slower in the last week."""
    as_of = await context(request).read_point(request)
    return answer(request, {**await context(request).operations.slow_nodes(), "as_of": as_of}, as_of=as_of)


@routes.get("/work_queue/reasons", Policy(VIEWER, PAGE, tokenless=True))
@operation("queueReasons", fresh(), query=(LAST_MINUTES, *FRESHNESS))
async def reasons(request: web.Request) -> Json[Reasons]:
    """Groups recently failed jobs and pending jobs by reason."""
    as_of = await context(request).read_point(request, page=True)
    found = await context(request).operations.reasons(LAST_MINUTES.of(request))
    return answer(request, {**found, "as_of": as_of}, as_of=as_of)


@routes.post("/work_queue/clear", Policy(MEMBER))
@operation("clearQueue", body=ClearBody, problems=(409,), beyond=OF_ONE_USER)
async def clear(request: web.Request, body: ClearBody) -> Json[results.Cleared]:
    """Cancels all jobs that have not started, or with `include_running` all unfinished jobs. A member cancels only
    their own."""
    cleared = await context(request).operations.clear(body.include_running, body.owner)
    return answer(request, cleared if body.implied is None else {**cleared, "user": body.implied})


@routes.post("/work_queue/purge_failed", Policy(ADMIN))
@operation("purgeFailed", body=PurgeBody)
async def purge_failed(request: web.Request, body: PurgeBody) -> Json[results.Purged]:
    """Deletes jobs that failed more than `max_age_hours` ago."""
    return answer(request, await context(request).operations.purge_failed(body.max_age_hours))


@routes.post("/work_queue/retry_failed", Policy(MEMBER))
@operation("retryFailed", body=RetryBody, beyond={**PRINTED, **OF_ONE_USER, "kind": "the kind exists"})
async def retry_failed(request: web.Request, body: RetryBody) -> Json[results.Retried]:
    """Retries the matching failed jobs, newest first. A member retries only their own."""
    filters = body.model_dump(exclude_none=True, exclude={"user", "mine"})
    retried = await context(request).operations.retry_failed(**filters, user=body.owner)
    return answer(request, retried if body.implied is None else {**retried, "user": body.implied})


@routes.post("/work_queue/clear_inactive_workers", Policy(ADMIN))
@operation("clearInactiveWorkers", body=InactiveBody)
async def clear_inactive_workers(request: web.Request, body: InactiveBody) -> Json[results.Cleared]:
    """Removes workers that have sent no heartbeat for `threshold_seconds`, and requeues their jobs."""
    return answer(request, await context(request).operations.clear_inactive_workers(body.threshold_seconds))


@routes.post("/work_queue/release_stuck", Policy(ADMIN))
@operation("releaseStuck", body=StuckBody)
async def release_stuck(request: web.Request, body: StuckBody) -> Json[results.Released]:
    """Returns stuck jobs to the queue, without counting the attempt."""
    return answer(request, await context(request).operations.release_stuck(body.threshold_seconds))


@routes.get("/populator", Policy(VIEWER, tokenless=True))
@operation("populatorHealth", fresh(), query=(CONSISTENCY,))
async def populator(request: web.Request) -> Json[PopulatorHealth]:
    """Returns the populator's health and its target for each kind."""
    return answer(request, await context(request).operations.populator(), as_of=context(request).as_of())


@routes.get("/flows", Policy(VIEWER))
@operation("getFlows", fresh(), query=(CONSISTENCY,))
async def flows(request: web.Request) -> Json[Flows]:
    """Returns the populated kinds, loops and schedules with the names that they read and publish. Each has its state,
    its progress towards its trigger, and the cause if it has stopped."""
    return answer(request, await context(request).operations.flows(), as_of=context(request).as_of())


@routes.post("/populator/populate", Policy(ADMIN))
@operation("populate", body=PopulateBody)
async def populate(request: web.Request, body: PopulateBody) -> Json[results.Added]:
    """Runs the populator immediately."""
    return answer(request, await context(request).operations.populate(body.force))


@routes.get("/daemons", Policy(VIEWER, LOCAL, tokenless=True))
@operation("listDaemons", fresh(), query=(OF_NODE,), problems=(404, 502))
async def daemons(request: web.Request) -> Json[dict[str, DaemonRecord]] | Relayed:
    """Lists a node's daemons (background loops) with their states."""
    if (other := elsewhere(request, OF_NODE.of(request))) is not None:
        return await relay(request, other, f"/daemons?{urlencode({'node': other})}")
    return answer(request, await context(request).operations.daemons(), as_of=context(request).as_of())


@routes.post("/daemons/{type}/{verb:restart|start|stop}", Policy(ADMIN, LOCAL))
@operation(
    "{verb}Daemon",
    query=(OF_NODE,),
    body=Nothing,
    path=DAEMON,
    problems=(404, 502),
    verbs={
        "restart": "Restarts a daemon.",
        "start": "Starts a daemon.",
        "stop": "Stops a daemon until it is started again.",
    },
)
async def daemon(request: web.Request, body: Nothing) -> Json[results.DaemonDone] | Relayed:
    """Restarts, starts or stops a background loop."""
    if (other := elsewhere(request, OF_NODE.of(request))) is not None:
        return await relay(request, other, f"{request.rel_url.raw_path}?{urlencode({'node': other})}")
    operations = context(request).operations
    action = {
        "restart": operations.daemon_restart,
        "start": operations.daemon_start,
        "stop": operations.daemon_stop,
    }[request.match_info["verb"]]
    return answer(request, await action(request.match_info["type"]))
