"""``/nodes/{id}/history``: a node's resource usage in the last hour. Other nodes relay the request to it."""

from __future__ import annotations

from urllib.parse import quote

from aiohttp import web

from p2p.api.server.context import answer, context
from p2p.api.server.operation import Json, Relayed, integer, operation
from p2p.api.server.policy import LOCAL, VIEWER, Policy, Routes
from p2p.api.server.relay import elsewhere, relay
from p2p.worker.machine.recent_usage import MINUTES, NodeHistory

routes = Routes()

NODE = {"id": ("the node's id", {"type": "string", "minLength": 1})}
LAST_MINUTES = integer("minutes", "length of the period, in minutes before now", least=1, most=MINUTES, default=MINUTES)


@routes.get("/nodes/{id}/history", Policy(VIEWER, LOCAL))
@operation("nodeHistory", query=(LAST_MINUTES,), path=NODE, problems=(404, 502))
async def node_history(request: web.Request) -> Json[NodeHistory] | Relayed:
    """Returns a node's recent CPU, memory, disk, job and GPU figures, sampled every ten seconds."""
    minutes = LAST_MINUTES.of(request)
    node = request.match_info["id"]
    if elsewhere(request, node, field="id") is not None:
        return await relay(request, node, f"/nodes/{quote(node, safe='')}/history?minutes={minutes}")
    return answer(request, context(request).history.page(node, minutes))
