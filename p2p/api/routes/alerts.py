"""``/alerts``: lists the active alerts of all nodes, and raises and clears alerts manually.

Each node keeps its own alerts, and gossip carries only their number. The responding node queries all nodes that have
alerts, concurrently and with a short timeout so that an unhealthy node cannot block the response.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Annotated, Any, NotRequired, cast

from aiohttp import web
from pydantic import Field
from typing_extensions import TypedDict

from coordination.alert_catalogue import SHARED, Severity
from coordination.alerts import StandingAlert
from coordination.jobs.field_types import StrictModel, Text
from coordination.operation_results import AlertCleared, AlertRaised
from coordination.responses import AsOf, says
from coordination.troubles import rank
from p2p.api.server.context import Context, answer, context
from p2p.api.server.operation import Json, flag, fresh, operation
from p2p.api.server.other_nodes import gather
from p2p.api.server.policy import ADMIN, LOCAL, VIEWER, Policy, Routes
from p2p.monitoring.history.troubles import NodeAlerts
from p2p.monitoring.status.node_status import alerts_of

routes = Routes()

THIS_NODE_ONLY = flag("here", "1: only the alerts of this node")
MAX_ASKED = 16
MAX_COPIES_ASKED = 3
HERE = "/alerts?here=1"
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
    copied: NotRequired[Annotated[list[NodeAlert], says("with `here`: this node's copy of the leader's alerts")]]
    as_of: AsOf


@routes.get("/alerts", Policy(VIEWER, LOCAL, tokenless=True))
@operation("listAlerts", fresh(), query=(THIS_NODE_ONLY,))
async def standing(request: web.Request) -> Json[Alerts]:
    """Lists the active alerts of all nodes, oldest first. While no leader responds, the list has a voter's copy of the
    leader's alerts."""
    node_context = context(request)
    own_id = node_context.settings.node_id
    as_of = node_context.as_of("stale")  # alerts are not in the journal, so the list is never linearizable
    listed = Alerts(alerts=_rows(own_id, node_context.alerts()), unreachable=[], as_of=as_of)
    copied = _rows(own_id, node_context.copied_alerts()) if node_context.has_copy() else []
    if not THIS_NODE_ONLY.of(request):
        others, listed["unreachable"] = await _of_other_nodes(node_context, copied)
        listed["alerts"] += others
    elif copied:
        listed["copied"] = copied
    listed["alerts"].sort(key=lambda row: (row["since"], row["node"], row["alert"]))
    return answer(request, listed, as_of=as_of)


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


async def _of_other_nodes(node_context: Context, copied: list[NodeAlert]) -> tuple[list[NodeAlert], list[str]]:
    """Their alerts, and the nodes that have some but did not respond. `copied` is this node's copy of the leader's."""
    own_id, leader = node_context.settings.node_id, node_context.leadership.leader.node
    leads, with_alerts = node_context.dispatcher.leads, _nodes_with_alerts(node_context)
    asked = with_alerts[:MAX_ASKED]
    if leader is not None and leader not in (own_id, *asked) and (copied or not node_context.has_copy()):
        asked.append(leader)  # gossip is slow to report the alerts that a new leader has taken over
    found, _ = await gather(node_context, asked, HERE, _own_and_copied)
    rows = [row for own, _ in found.values() for row in own]
    if leader in found:
        copied = found[leader][1]  # a leader has copies until it has taken them over
    elif not leads and not node_context.has_copy():
        copied = await _copy_of_a_voter(node_context)
    names = {row["alert"] for row in rows}
    rows += [row for row in copied if row["alert"] not in names]
    return rows, [node for node in with_alerts if node not in found]


async def own_alerts_of_others(node_context: Context) -> NodeAlerts:
    """For the history. It asks only the nodes whose gossip reports alerts."""
    with_alerts = _nodes_with_alerts(node_context)
    found, _ = await gather(node_context, with_alerts[:MAX_ASKED], HERE, lambda node, body: _rows(node, body["alerts"]))
    present = {str(member.node) for member in node_context.cluster.members() if member.state.here}
    without_alerts: dict[str, list[NodeAlert]] = {node: [] for node in present.difference(with_alerts)}
    return NodeAlerts(without_alerts | found, set(with_alerts) - found.keys())


async def _copy_of_a_voter(node_context: Context) -> list[NodeAlert]:
    members = node_context.cluster.members()
    voters = sorted(str(member.node) for member in members if member.state.here and member.meta.get("copy"))
    found, _ = await gather(node_context, voters[:MAX_COPIES_ASKED], HERE, _own_and_copied)
    copies = ([*copied, *(row for row in own if row["source"] in SHARED)] for own, copied in found.values())
    return max(copies, key=len, default=[])


def _own_and_copied(node: str, body: Mapping[str, Any]) -> tuple[list[NodeAlert], list[NodeAlert]]:
    return _rows(node, body["alerts"]), _rows(node, body.get("copied", ()))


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
            "over": (over := alert["over"] is True),
            "rank": rank(str(alert["alert"]), str(alert["severity"]), over=over),
        }
        for alert in alerts
    ]
