"""``/summary``: the history of a period, condensed to one screen (`coordination.reads.summary`)."""

from __future__ import annotations

import asyncio
from datetime import UTC
from functools import partial

from aiohttp import web

from coordination.leader.monitoring import present_work
from coordination.reads.summary import compute, names, screen
from coordination.reads.summary.response import Summary
from p2p.api.routes.fleet_history import CHECKED, SINCE, history_of
from p2p.api.server.context import answer, context
from p2p.api.server.operation import (
    AS_OF_HEADERS,
    FRESHNESS,
    JSON,
    TEXT,
    DeclaredAnswer,
    Json,
    flag,
    operation,
)
from p2p.api.server.policy import PAGE, VIEWER, Policy, Routes

routes = Routes()

ALL = flag("all", "1: the text omits nothing, even if it does not fit on a screen; the JSON never does")
_ANSWER = DeclaredAnswer(media=f"{TEXT}, {JSON}", about=f"JSON with `Accept: {JSON}`", headers=AS_OF_HEADERS)


@routes.get("/summary", Policy(VIEWER, PAGE, tokenless=True))
@operation("fleetSummary", _ANSWER, query=(SINCE, ALL, *FRESHNESS), beyond=CHECKED)
async def summary(request: web.Request) -> Json[Summary] | web.Response:
    """Returns what happened in a period, as one screen of text. It shows how busy the GPUs were, the work of each kind,
    the current models, the players' lag, the deploys and the incidents. Times in the text are in UTC."""
    found = await _summary(request)
    response = answer(request, found, as_of=found["as_of"], headers={"Vary": "Accept"})
    if JSON not in request.headers.get("Accept", ""):
        hint = "add all=1 to the query."
        lines = await asyncio.to_thread(screen.render, found, UTC, whole=ALL.of(request), how_to_see_all=hint)
        response.headers.update({"Content-Type": f"{TEXT}; charset=utf-8", "X-Content-Type-Options": "nosniff"})
        response.body = "".join(f"{line}\n" for line in lines).encode()
    return response


async def _summary(request: web.Request) -> Summary:
    node_context = context(request)
    as_of = await node_context.read_point(request, page=True)
    since = SINCE.of(request)
    history = await history_of(request, since=since)
    if (recorded_since := history["recorded_since"] or 0) > history["since"]:
        history = await history_of(request, since=recorded_since)  # a shorter period has finer steps
    kinds = node_context.dispatcher.kinds
    declared = await asyncio.to_thread(names.declared_roles, kinds)
    present = await node_context.dispatcher.ask(partial(present_work.read, kinds, declared, history, as_of))
    return await asyncio.to_thread(compute.summarize, history, present, since)
