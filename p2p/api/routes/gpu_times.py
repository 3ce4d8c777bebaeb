"""``/gpus/timeline`` and ``/gpus/hours``: GPU allocation history, gathered from the record that each node keeps of its
own GPUs (`p2p.worker.gpu.record`)."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Annotated, Any, TypeVar, get_args

from aiohttp import web
from typing_extensions import TypedDict

from coordination.responses import At, says
from p2p.api.routes.gpus import THIS_NODE_ONLY, nodes_with_gpus
from p2p.api.server.context import Context, answer, context
from p2p.api.server.operation import Json, Query, integer, operation, string
from p2p.api.server.other_nodes import gather
from p2p.api.server.policy import LOCAL, VIEWER, Policy, Routes
from p2p.worker.gpu import bars
from p2p.worker.gpu.record import KEPT_HOURS, GpuHourUse

T = TypeVar("T")
routes = Routes()

HOURS = integer("hours", "length of the period, in hours before now", least=1, most=KEPT_HOURS, default=24)
DAYS = integer("days", "length of the period, in days before now", least=1, most=KEPT_HOURS // 24, default=7)
BY: Query[bars.By] = string("by", "field to sum the hours by", get_args(bars.By), default="group")


class GpuPast(bars.LocalGpuPast):
    """The allocation history of a GPU."""

    node: str


class GpuTimeline(TypedDict):
    since: At
    until: At
    gpus: Annotated[list[GpuPast], says("sorted by node and index")]
    unreachable: Annotated[list[str], says("GPU nodes that are dead or did not respond")]


class GpuHours(bars.Hours):
    since: At
    until: At
    by: bars.By
    unreachable: Annotated[list[str], says("GPU nodes that are dead or did not respond")]


class _OwnTimeline(TypedDict):
    gpus: list[bars.LocalGpuPast]


@routes.get("/gpus/timeline", Policy(VIEWER, LOCAL))
@operation("gpuTimeline", query=(HOURS, THIS_NODE_ONLY))
async def timeline(request: web.Request) -> Json[GpuTimeline]:
    """Returns a timeline of each GPU's jobs and idle periods."""
    node_context, hours, until = context(request), HOURS.of(request), time.time()
    since = until - 3_600 * hours
    own = await _own(node_context, since, lambda pieces: bars.bars(pieces, _ms(since), _ms(until)))
    found, unreachable = await _others(
        request, f"/gpus/timeline?hours={hours}", lambda body: list(body["gpus"]), _OwnTimeline
    )
    parts: dict[str, list[bars.LocalGpuPast]] = {node_context.settings.node_id: own, **found}
    gpus: list[GpuPast] = [{**gpu, "node": node} for node in sorted(parts) for gpu in parts[node]]
    return answer(request, {"since": since, "until": until, "gpus": gpus, "unreachable": unreachable})


@routes.get("/gpus/hours", Policy(VIEWER, LOCAL))
@operation("gpuHours", query=(BY, DAYS, THIS_NODE_ONLY))
async def hours(request: web.Request) -> Json[GpuHours]:
    """Returns allocated and busy GPU hours by group, kind or user."""
    node_context, by, days, until = context(request), BY.of(request), DAYS.of(request), time.time()
    since = until - 86_400 * days
    own = await _own(node_context, since, lambda pieces: bars.hours(pieces, by, _ms(since)))
    found, unreachable = await _others(
        request, f"/gpus/hours?by={by}&days={days}", lambda body: bars.together([body]), bars.Hours
    )
    total = bars.together([own, *found.values()])
    return answer(request, {"since": since, "until": until, "by": by, **total, "unreachable": unreachable})


async def _own(node_context: Context, since: float, read: Callable[[list[GpuHourUse]], T]) -> T:
    """Applies `read` to this node's GPU record, in a thread."""
    record = node_context.gpu_record
    return await asyncio.to_thread(lambda: read(record.since(_ms(since)) if record is not None else []))


async def _others(
    request: web.Request, path: str, read: Callable[[Any], T], shape: type
) -> tuple[dict[str, T], list[str]]:
    """The parts of the other GPU nodes, unless the request excludes them, and the nodes that are dead or silent."""
    others, gone = ({}, []) if THIS_NODE_ONLY.of(request) else nodes_with_gpus(context(request))
    found, silent = await gather(context(request), [*others], f"{path}&here=1", lambda _, body: read(body), shape=shape)
    return found, sorted([*silent, *gone])


def _ms(seconds: float) -> int:
    return int(seconds * 1000)
