"""Counts API requests by route template, method and status class.

To bound the number of labels, an unknown path is counted as `UNMATCHED`, and a non-standard method as `OTHER`.
"""

from __future__ import annotations

import time

from aiohttp import hdrs, web
from aiohttp.typedefs import Handler, Middleware

from p2p.api.server.policy import policy_for
from p2p.system.histograms import Traffic

UNMATCHED, OTHER, HUNG_UP = "(none)", "OTHER", "hung_up"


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
            traffic.served(route, method, status, None if policy_for(request).held or status == HUNG_UP else seconds)

    return count
