"""``/gpus``: the cluster's GPUs and their jobs, gathered from all nodes. `p2p.monitoring.status.gpu_table` builds the
rows."""

from __future__ import annotations

from collections import Counter
from typing import Any

from aiohttp import web

from p2p.api.responses.gpus import Gpus
from p2p.api.server.context import Context, answer, context
from p2p.api.server.operation import flag, operation
from p2p.api.server.other_nodes import gather
from p2p.api.server.policy import LOCAL, VIEWER, Policy, Routes
from p2p.monitoring.status.gpu_table import STATES, unknown_rows

routes = Routes()

THIS_NODE_ONLY = flag("here", "1: only the GPUs of this node")


@routes.get("/gpus", Policy(VIEWER, LOCAL))
@operation("listGpus", Gpus, query=(THIS_NODE_ONLY,))
async def gpus(request: web.Request) -> web.Response:
    """Lists every GPU of the cluster, with its jobs and utilization."""
    node_context = context(request)
    rows = {node_context.settings.node_id: node_context.gpus()}
    unreachable: list[str] = []
    if not THIS_NODE_ONLY.of(request):
        others, gone = nodes_with_gpus(node_context)
        found, silent = await gather(node_context, [*others], "/gpus?here=1", _rows)
        rows |= found | {node: unknown_rows(others[node]) for node in silent}
        unreachable = sorted([*silent, *gone])
    shown = [{**row, "node": node} for node in sorted(rows) for row in rows[node]]
    counts = Counter(row["state"] for row in shown)
    totals = {"all": len(shown), **{state: counts[state] for state in STATES}}
    return answer(request, {"gpus": shown, "totals": totals, "unreachable": unreachable})


def _rows(_: str, body: dict[str, Any]) -> list[dict[str, Any]]:
    return [{**row, "state": str(row["state"])} for row in body["gpus"]]


def nodes_with_gpus(node_context: Context) -> tuple[dict[str, list[dict[str, Any]]], list[str]]:
    """Returns the other live GPU nodes with their known GPUs, and the names of the dead GPU nodes."""
    present, dead = {}, []
    for node, member in node_context.nodes().items():
        known = (member.get("resources") or {}).get("gpus") or []
        if node == node_context.settings.node_id or not (known or member.get("gpu_free_gb") is not None):
            continue
        if member["state"] in ("alive", "suspect"):
            present[node] = known
        elif member["state"] == "dead":
            dead.append(node)
    return present, dead
