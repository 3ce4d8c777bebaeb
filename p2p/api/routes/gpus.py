"""``/gpus``: the cluster's GPUs and their jobs, gathered from all nodes. `p2p.monitoring.status.gpu_table` builds the
rows."""

from __future__ import annotations

from collections import Counter
from typing import Annotated, Any, NotRequired, cast

from aiohttp import web
from typing_extensions import TypedDict

from coordination.responses import says
from p2p.api.server.context import Context, answer, context
from p2p.api.server.operation import Json, flag, operation
from p2p.api.server.other_nodes import gather
from p2p.api.server.policy import LOCAL, VIEWER, Policy, Routes
from p2p.monitoring.status.gpu_table import LocalGpu, unknown_rows
from p2p.worker.gpu.devices import GpuRecord

routes = Routes()

THIS_NODE_ONLY = flag("here", "1: only the GPUs of this node")


class HeldGpu(LocalGpu):
    """A GPU, with the jobs and foreign processes that use it."""

    node: str


class GpuTotals(TypedDict):
    """The number of GPUs in each state."""

    all: int
    allocated: int
    free: int
    stranger: int
    unhealthy: int
    unknown: int


class Gpus(TypedDict):
    gpus: Annotated[list[HeldGpu], says("sorted by node and index")]
    totals: GpuTotals
    unreachable: Annotated[list[str], says("GPU nodes that are dead or did not respond")]
    left_out: NotRequired[Annotated[dict[str, str], says("by node, how its own CUDA_VISIBLE_DEVICES limits its GPUs")]]


class _OwnGpus(TypedDict):
    gpus: list[LocalGpu]


@routes.get("/gpus", Policy(VIEWER, LOCAL, tokenless=True))
@operation("listGpus", query=(THIS_NODE_ONLY,))
async def gpus(request: web.Request) -> Json[Gpus]:
    """Lists every GPU of the cluster, with its jobs and utilization."""
    node_context = context(request)
    rows = {node_context.settings.node_id: node_context.gpus()}
    unreachable: list[str] = []
    if not THIS_NODE_ONLY.of(request):
        others, gone = nodes_with_gpus(node_context)
        found, silent = await gather(node_context, [*others], "/gpus?here=1", _rows, shape=_OwnGpus)
        rows |= found | {node: unknown_rows(others[node]) for node in silent}
        unreachable = sorted([*silent, *gone])
    shown: list[HeldGpu] = [{**row, "node": node} for node in sorted(rows) for row in rows[node]]
    counts = Counter(row["state"] for row in shown)
    totals: GpuTotals = {
        "all": len(shown),
        "allocated": counts["allocated"],
        "free": counts["free"],
        "stranger": counts["stranger"],
        "unhealthy": counts["unhealthy"],
        "unknown": counts["unknown"],
    }
    left_out = _left_out(node_context, here=bool(THIS_NODE_ONLY.of(request)))
    return answer(request, {"gpus": shown, "totals": totals, "unreachable": unreachable, "left_out": left_out})


def _left_out(node_context: Context, *, here: bool) -> dict[str, str]:
    return {
        node: note
        for node, member in sorted(node_context.nodes().items())
        if (resources := member.get("resources")) and (note := resources.get("gpus_left_out"))
        if member["state"] in ("alive", "suspect") and (node == node_context.settings.node_id or not here)
    }


def _rows(_: str, body: dict[str, Any]) -> list[LocalGpu]:
    return [cast(LocalGpu, {**row, "state": str(row["state"])}) for row in body["gpus"]]


def nodes_with_gpus(node_context: Context) -> tuple[dict[str, list[GpuRecord]], list[str]]:
    """Returns the other live GPU nodes with their known GPUs, and the names of the dead GPU nodes."""
    present, dead = {}, []
    for node, member in node_context.nodes().items():
        known = (resources.get("gpus") or []) if (resources := member.get("resources")) else []
        if node == node_context.settings.node_id or not (known or member.get("gpu_free_gb") is not None):
            continue
        if member["state"] in ("alive", "suspect"):
            present[node] = known
        elif member["state"] == "dead":
            dead.append(node)
    return present, dead
