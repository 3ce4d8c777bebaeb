"""Endpoints about nodes: health, readiness, status, the member list, maintenance, metrics and shutdown."""

from __future__ import annotations

from typing import Annotated, Literal, NotRequired

from aiohttp import web
from pydantic import Field
from typing_extensions import TypedDict

from coordination.errors import InvalidInput
from coordination.health import from_a_copy
from coordination.jobs.field_types import Number, StrictModel, Text
from coordination.leader.files.departures import FOR_REMOVAL, Departure, Remaining
from coordination.operation_results import Cordon, Marks
from coordination.removal import DONE
from coordination.responses import AsOf, says
from p2p.access.removal import LockOut
from p2p.api.routes.access.removal import NODE, check_known, removals
from p2p.api.routes.jobs.queue import Nothing
from p2p.api.server.context import Context, answer, context
from p2p.api.server.errors import ProblemError
from p2p.api.server.operation import (
    FRESHNESS,
    TEXT,
    DeclaredAnswer,
    Json,
    first_sentence,
    flag,
    fresh,
    operation,
    operation_of,
)
from p2p.api.server.policy import ADMIN, LOCAL, OPEN, PAGE, VIEWER, Policy, Routes
from p2p.monitoring.status.node_info import Resources
from p2p.monitoring.status.node_status import NetworkRecord, NodeRecord, NodeSummary, Role, StateName, WholeStatus

routes = Routes()

BRIEF = flag("brief", "1: omit the peers, the loops and the queue")
METRICS = DeclaredAnswer(media=TEXT, about="Prometheus text format 0.0.4, or OpenMetrics if Accept requests it")
RESTART_SECONDS = 30.0  # a node that has been down for longer is not just restarting


class Page(TypedDict):
    method: str
    path: str
    about: str


class Index(TypedDict):
    node_id: str
    pages: list[Page]


class Health(TypedDict):
    status: Literal["ok"]


class Ready(TypedDict):
    ready: Literal[True]


class ShuttingDown(TypedDict):
    shutting_down: Literal[True]


class BriefStatus(NodeSummary):
    """A summary of one node's status."""

    as_of: AsOf


class Status(WholeStatus):
    """The full status of one node, including the queue."""

    as_of: AsOf


class MarkedNode(NodeRecord, Cordon):
    """A member with its cordon and drain state, if the queue or a copy of it is readable."""

    departure: NotRequired[Annotated[Departure | None, says("null: the node is not leaving")]]


class Nodes(TypedDict):
    nodes: Annotated[dict[str, MarkedNode], says("nodes by id")]
    as_of: AsOf


class Mark(Marks, total=False):
    """A node's cordon and drain state after a change. The other fields are present only for a member."""

    node: str
    state: StateName
    address: str | None
    role: Role
    last_seen_age: float | None
    resources: Resources | None
    gpu_free_gb: int | None
    gpu_use: float | None
    running_jobs: int
    version: str | None
    code: str | None
    alerts: int
    spot: bool
    untrusted: bool
    pool: str | None
    leaving: bool
    network: NetworkRecord
    departure: Departure | None
    lock_out: Annotated[LockOut, says("only after a drain that declares the node gone")]


@routes.get("/", Policy(VIEWER, LOCAL, tokenless=True))
@operation("index", query=None)
async def index(request: web.Request) -> Json[Index]:
    """Lists every endpoint with its method and purpose."""
    pages: list[Page] = []
    for route in request.app.router.routes():
        if route.method != "HEAD" and route.resource is not None:
            pages += [{"method": route.method, "path": path, "about": about} for path, about in _pages(route)]
    return answer(request, {"node_id": context(request).settings.node_id, "pages": pages})


def _pages(route: web.AbstractRoute) -> list[tuple[str, str]]:
    """(path, purpose) of a route. One with verbs has several: ``/jobs/{id}/cancel``, ``/jobs/{id}/release``, …"""
    assert route.resource is not None
    path = route.resource.canonical
    purpose = first_sentence(route.handler.__doc__ or "")
    declared = operation_of(route.handler)
    verbs = declared.verbs if declared is not None else {}
    return [(path.replace("{verb}", verb), about) for verb, about in verbs.items()] or [(path, purpose)]


@routes.get("/health", Policy(OPEN, LOCAL))
@operation("health", query=None)
async def health(request: web.Request) -> Json[Health]:
    """Responds with 200 while the node's process is running."""
    return answer(request, {"status": "ok"})


@routes.get("/ready", Policy(VIEWER, LOCAL, tokenless=True))
@operation("ready", query=None)
async def ready(request: web.Request) -> Json[Ready]:
    """Responds with 200 if this node can accept work, or else with 503 and the reason.

    The `reason` is `waiting: …` (not in a cluster yet), `no leader`, `catching up`, `its disk is full`, `draining` or
    `stopping`. The `code` is the `not_ready_code` of `GET /status`.
    """
    status = context(request).node_status()
    if (reason := status["not_ready"]) is not None:
        raise ProblemError(503, reason, ready=False, reason=reason, code=status["not_ready_code"])
    return answer(request, {"ready": True})


@routes.get("/status", Policy(VIEWER, LOCAL, tokenless=True))
@operation("status", fresh(), query=(BRIEF, *FRESHNESS))
async def status(request: web.Request) -> Json[Status | BriefStatus]:
    """Returns the status of this node and of the queue."""
    node_context = context(request)
    as_of = await node_context.read_point(request, page=True)
    if BRIEF.of(request):  # for clients that poll: a thousand peers make a large response
        return answer(request, {**node_context.node_status(), "as_of": as_of}, as_of=as_of)
    full_status = await node_context.whole_status()
    queue = full_status["work_queue"]
    if queue is not None and "as_of" not in queue and as_of["consistency"] == "stale":
        # No node with a newer copy was reachable.
        queue["health"] = from_a_copy(queue["health"], as_of["age_seconds"])
    body: Status = {**full_status, "as_of": as_of}
    return answer(request, body, as_of=as_of)


@routes.get("/nodes", Policy(VIEWER, PAGE, needs_copy=False, tokenless=True))  # every member knows them from gossip
@operation("listNodes", fresh(), query=FRESHNESS)
async def nodes(request: web.Request) -> Json[Nodes]:
    """Lists all nodes by id, with their state, role, resources and running jobs."""
    node_context = context(request)
    as_of = await node_context.read_point(request, page=True)
    members = node_context.nodes()
    known = node_context.dispatcher.leads or node_context.has_copy()
    marks = await node_context.operations.node_marks(members) if known else {}
    shown: dict[str, MarkedNode] = {}
    for name, row in members.items():
        shown[name] = {**row, **marks.get(name, Marks()), "departure": None}
        _add_departure(node_context, name, shown[name])
    return answer(request, {"nodes": shown, "as_of": as_of}, as_of=as_of)


class MarkBody(StrictModel):
    """The options of a cordon or drain."""

    reason: Annotated[Text, Field(min_length=1, max_length=300)] = Field(
        "operator", description="text shown with the node"
    )
    deadline_seconds: Number | None = Field(
        None,
        ge=0,
        le=30 * 86_400,
        description="drain only: time after which running jobs are stopped and requeued",
    )
    remove: bool = Field(
        False, description="drain only: the node leaves permanently, and also hands over its vote and its files"
    )


@routes.post("/nodes/{id}/{verb:drain|undrain|cordon|uncordon}", Policy(ADMIN))
@operation(
    "{verb}Node",
    body=MarkBody,
    path=NODE,
    problems=(404,),
    verbs={
        "drain": "Stops placing jobs on the node, to prepare its restart or, with `remove`, its removal.",
        "undrain": "Cancels a drain, and readmits a removed node.",
        "cordon": "Stops placing jobs on the node. Its running jobs continue.",
        "uncordon": "Cancels a cordon.",
    },
    beyond={
        "deadline_seconds": "it is given for drain only",
        "remove": "it is given for drain only",
        "reason": "it has printable characters only",
    },
)
async def mark(request: web.Request, body: MarkBody) -> Json[Mark]:
    """Cordons or drains a node, or reverses that."""
    node_context, node_id, verb = context(request), request.match_info["id"], request.match_info["verb"]
    check_known(node_context, node_id)
    if body.deadline_seconds is not None and verb != "drain":
        raise InvalidInput("deadline_seconds", f"belongs to drain, not to {verb}")
    if body.remove and verb != "drain":
        raise InvalidInput("remove", f"belongs to drain, not to {verb}")
    reason = FOR_REMOVAL + body.reason if body.remove else body.reason
    marks = await node_context.operations.mark_node(node_id, verb, reason, body.deadline_seconds)
    row: Mark = {"node": node_id}
    row = {**row, **member, **marks} if (member := node_context.nodes().get(node_id)) else {**row, **marks}
    if verb == "undrain":
        await removals(node_context).readmit(node_id, new_certificate=False)
    elif body.remove and reason.endswith(DONE):
        row["lock_out"] = await removals(node_context).lock_out(node_id)
    row["departure"] = None
    _add_departure(node_context, node_id, row)
    return answer(request, row)


@routes.get("/metrics", Policy(VIEWER, LOCAL, tokenless=True))
@operation("metrics", METRICS, query=None)
async def metrics(request: web.Request) -> web.Response:
    """Returns this node's metrics as Prometheus text, or as OpenMetrics if the Accept header requests it."""
    body, kind = await context(request).metrics(request.headers.get("Accept", ""))
    return web.Response(body=body, headers={"Content-Type": kind, "Vary": "Accept"})


@routes.post("/admin/shutdown", Policy(ADMIN, LOCAL))
@operation("shutdown", body=Nothing)
async def shutdown(request: web.Request, body: Nothing) -> Json[ShuttingDown]:
    """Stops this node cleanly. Its jobs keep running under the runner."""
    context(request).shut_down()
    return answer(request, {"shutting_down": True})


def _add_departure(context: Context, node: str, row: MarkedNode | Mark) -> None:
    """Adds to the record and marks of a leaving node whether it is safe to stop."""
    is_up = row.get("state") in ("alive", "suspect")
    is_removed = row.get("draining") and (row.get("mark_reason") or "").startswith(FOR_REMOVAL)
    if is_removed or (is_up and row.get("leaving")):
        remaining = _remaining(context, node, is_up=is_up, silent_seconds=row.get("last_seen_age"))
        row["leaving"], row["departure"] = True, remaining.as_json()


def _remaining(context: Context, node: str, *, is_up: bool, silent_seconds: float | None) -> Remaining:
    if not context.dispatcher.leads:
        return Remaining(("the leader does not respond",))
    maintenance = context.dispatcher.maintenance
    report = maintenance.departures.of(node, maintenance.removal_ms(node), fresh=is_up)
    if report is not None and (is_up or not report.reasons):
        return report
    if not is_up:
        blocked = silent_seconds is None or silent_seconds >= RESTART_SECONDS
        return Remaining(("the node is not running, so it cannot hand anything over",), blocked)
    return Remaining(("the node has not reported yet",))
