"""``/clean``: deletes finished jobs' directories to free disk space."""

from __future__ import annotations

from urllib.parse import urlencode

from aiohttp import web

from p2p.api.responses.node import Cleaned
from p2p.api.routes.queue import Nothing
from p2p.api.server.context import answer, context
from p2p.api.server.operation import operation, string
from p2p.api.server.relay import elsewhere, relay

routes = web.RouteTableDef()

OF_NODE = string("node", "the node to clean; by default this node")


@routes.post("/clean")
@operation("cleanNode", Cleaned, query=(OF_NODE,), body=Nothing, problems=(404, 502))
async def clean(request: web.Request, body: Nothing) -> web.StreamResponse:
    """Deletes finished jobs' directories until a tenth of the node's disk is free. The oldest are deleted first, and
    those of recent failures last. Outputs and stored logs are kept."""
    if (other := elsewhere(request, OF_NODE.of(request))) is not None:
        return await relay(request, other, f"/clean?{urlencode({'node': other})}")
    return answer(request, {"node": context(request).settings.node_id, **(await context(request).make_room())})
