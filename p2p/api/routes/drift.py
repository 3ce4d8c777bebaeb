"""``/config_drift``: configuration that is not in force (`p2p.monitoring.drift`)."""

from __future__ import annotations

from aiohttp import web

from p2p.api.server.bodies import check_query, read_model
from p2p.api.server.context import answer, context
from p2p.api.server.operation import Json, operation
from p2p.api.server.policy import LOCAL, NODE, VIEWER, Policy, Routes
from p2p.monitoring.drift.report import ConfigurationReport
from p2p.monitoring.drift.watch import Drift

routes = Routes()


@routes.get("/config_drift", Policy(VIEWER))
@operation("configDrift")
async def drift(request: web.Request) -> Json[Drift]:
    """Lists the files, settings and variables of nodes that differ from those in force."""
    return answer(request, await context(request).drift.status())


@routes.post("/peer/config", Policy(NODE, LOCAL))
async def report(request: web.Request) -> web.Response:
    """Records a node's report about its configuration."""
    check_query(request)
    context(request).drift.receive(await read_model(request, ConfigurationReport))
    return answer(request, {})
