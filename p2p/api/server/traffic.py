"""Counts API requests by route template, method and status class.

To bound the number of labels, an unknown path is counted as `UNMATCHED`, and a non-standard method as `OTHER`.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable

from aiohttp import hdrs, web
from aiohttp.typedefs import Middleware

from p2p.system.histograms import Traffic

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

UNMATCHED, OTHER, HUNG_UP = "(none)", "OTHER", "hung_up"
# Long polls and file transfers, whose duration says nothing about this node's latency.
HELD = frozenset(
    {
        "/events", "/worker/claim", "/jobs/{id}/logs", "/peer/link", "/peer/desk/{call}", "/peer/tunnel/{node}/{path}",
        "/jobs/{id}/files/{path}", "/trees/{root}/files/{path}", "/trees/{root}/parts", "/trees/{root}/keep",
        "/trees/{root}/hold", "/trees/hold", "/trees/{root}/verify", "/trees/download",
        "/enter/{node}/{job}/{attempt}/{program}",
    }
)  # fmt: skip


def counting(traffic: Traffic) -> Middleware:
    """The middleware that counts; it must be the outermost one."""

    @web.middleware
    async def count(request: web.Request, handler: Handler) -> web.StreamResponse:
        began, status = time.perf_counter(), HUNG_UP
        traffic.in_progress += 1
        try:
            response = await handler(request)
            status = f"{response.status // 100}xx"
            return response
        finally:
            traffic.in_progress -= 1
            resource = request.match_info.route.resource
            route = resource.canonical if resource is not None else UNMATCHED
            method = request.method if request.method in hdrs.METH_ALL else OTHER
            seconds = time.perf_counter() - began
            traffic.served(route, method, status, None if route in HELD or status == HUNG_UP else seconds)

    return count
