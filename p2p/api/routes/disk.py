"""``/clean``: makes room on a node's disk, of what ended jobs have left there."""

from __future__ import annotations

from urllib.parse import urlencode

from aiohttp import web

from p2p.api.responses.node import Cleaned
from p2p.api.routes.queue import Nothing
from p2p.api.server.context import answer, context
from p2p.api.server.operation import operation, string
from p2p.api.server.relay import elsewhere, relay

routes = web.RouteTableDef()

OF_NODE = string("node", "the node whose disk is meant; by default the one that is asked")


@routes.post("/clean")
@operation("cleanNode", Cleaned, query=(OF_NODE,), body=Nothing, problems=(404, 502))
async def clean(request: web.Request, body: Nothing) -> web.StreamResponse:
    """Deletes folders of ended jobs on this node or on ?node=, until a tenth of its disk is free. The
    oldest go first, and those of recent failures last. What jobs have left in their output folders stays, and so
    do their stored logs."""
    if (other := elsewhere(request, OF_NODE.of(request))) is not None:
        return await relay(request, other, f"/clean?{urlencode({'node': other})}")
    return answer(request, {"node": context(request).settings.node_id, **(await context(request).make_room())})
