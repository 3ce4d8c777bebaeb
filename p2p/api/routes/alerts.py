"""``/alerts``: lists the active alerts of all nodes, and raises and clears alerts manually.

Each node keeps its own alerts, and gossip carries only their number. The responding node queries all nodes that have
alerts, concurrently and with a short timeout so that an unhealthy node cannot block the response.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Annotated, Any, cast

from aiohttp import web
from pydantic import Field
from typing_extensions import TypedDict

from coordination.alert_catalogue import Severity
from coordination.alerts import StandingAlert
from coordination.jobs.field_types import StrictModel, Text
from coordination.operation_results import AlertCleared, AlertRaised
from coordination.responses import AsOf, says
from coordination.troubles import rank
from p2p.api.server.context import Context, answer, context
from p2p.api.server.operation import Json, flag, fresh, operation
from p2p.api.server.other_nodes import gather
from p2p.api.server.policy import ADMIN, LOCAL, VIEWER, Policy, Routes
from p2p.monitoring.status.node_status import alerts_of

routes = Routes()

THIS_NODE_ONLY = flag("here", "1: only the alerts of this node")
MAX_ASKED = 16
PRINTED = dict.fromkeys(("name", "message"), "it has printable characters only")


class AlertBody(StrictModel):
    """An alert that an operator or a script raises."""

    name: Text = Field(
        min_length=1, max_length=100, description="name of the alert; at most one alert of a name is active"
    )
    message: Text = Field("", max_length=2_000, description="description of the problem; by default the name")
    severity: Severity = Field("warning", description="severity of the alert")


class AlertName(StrictModel):
    """The alert to clear."""

    name: Text = Field(min_length=1, max_length=100, description="name of the alert")


class NodeAlert(StandingAlert):
    """An active alert on a node."""

    node: str


class Alerts(TypedDict):
    alerts: Annotated[list[NodeAlert], says("oldest first")]
    unreachable: Annotated[list[str], says("nodes that have alerts but did not respond")]
    as_of: AsOf


@routes.get("/alerts", Policy(VIEWER, LOCAL))
@operation("listAlerts", fresh(), query=(THIS_NODE_ONLY,))
async def standing(request: web.Request) -> Json[Alerts]:
    """Lists the active alerts of all nodes, oldest first."""
    node_context = context(request)
    alerts = _rows(node_context.settings.node_id, node_context.alerts())
    unreachable: list[str] = []
    if not THIS_NODE_ONLY.of(request):
        others = _nodes_with_alerts(node_context)
        found, silent = await gather(
            node_context, others[:MAX_ASKED], "/alerts?here=1", lambda node, body: _rows(node, body["alerts"])
        )
        alerts += [row for rows in found.values() for row in rows]
        unreachable = [*silent, *others[MAX_ASKED:]]
    alerts.sort(key=lambda row: (row["since"], row["node"], row["alert"]))
    as_of = node_context.as_of("stale")  # alerts are not in the journal, so the list is never linearizable
    return answer(request, {"alerts": alerts, "unreachable": unreachable, "as_of": as_of}, as_of=as_of)


@routes.post("/alerts", Policy(ADMIN))
@operation("raiseAlert", body=AlertBody, beyond=PRINTED, example={"name": "backup", "message": "the backup failed"})
async def raise_alert(request: web.Request, body: AlertBody) -> Json[AlertRaised]:
    """Raises an alert, unless it is already active with at least this severity."""
    return answer(request, await context(request).operations.raise_alert(body.name, body.message, body.severity))


@routes.post("/alerts/clear", Policy(ADMIN))
@operation("clearAlert", body=AlertName, beyond=PRINTED, example={"name": "backup"})
async def clear_alert(request: web.Request, body: AlertName) -> Json[AlertCleared]:
    """Clears an alert that a user or a script raised."""
    return answer(request, await context(request).operations.clear_alert(body.name))


def _nodes_with_alerts(node_context: Context) -> list[str]:
    """The other nodes that are present and have alerts, as gossip reports them."""
    own_id = node_context.settings.node_id
    return sorted(
        str(member.node)
        for member in node_context.cluster.members()
        if member.node != own_id and member.state.here and alerts_of(member.meta)
    )


def _rows(node: str, alerts: Iterable[Mapping[str, Any]]) -> list[NodeAlert]:
    return [
        {
            "node": node,
            "alert": str(alert["alert"]),
            "severity": cast(Severity, str(alert["severity"])),
            "message": str(alert["message"]),
            "since": float(alert["since"]),
            "source": str(alert["source"]),
            "over": (over := alert.get("over") is True),  # earlier releases omit it
            "rank": rank(str(alert["alert"]), str(alert["severity"]), over=over),
        }
        for alert in alerts
    ]
