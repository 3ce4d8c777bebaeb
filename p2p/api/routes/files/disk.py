"""``/clean``: deletes caches and finished jobs' directories to free disk space."""

from __future__ import annotations

from urllib.parse import urlencode

from aiohttp import web

from p2p.api.routes.jobs.queue import Nothing
from p2p.api.server.context import answer, context
from p2p.api.server.operation import Json, Relayed, flag, operation, string
from p2p.api.server.policy import ADMIN, LOCAL, Policy, Routes
from p2p.api.server.relay import elsewhere, relay
from p2p.worker.folders.job_folders import Cleaned

routes = Routes()

OF_NODE = string("node", "the node to clean; by default this node")
CACHES = flag("caches", "1: delete all caches that are not in use, even if enough of the disk is free")


@routes.post("/clean", Policy(ADMIN, LOCAL))
@operation("cleanNode", query=(OF_NODE, CACHES), body=Nothing, problems=(404, 502))
async def clean(request: web.Request, body: Nothing) -> Json[Cleaned] | Relayed:
    """Deletes unused caches and then finished jobs' directories, until a tenth of the node's disk is free. The oldest
    are deleted first, then recent failures, and those with the only copy of a file last. Outputs and stored logs are
    kept."""
    all_caches = CACHES.of(request)
    if (other := elsewhere(request, OF_NODE.of(request))) is not None:
        return await relay(request, other, f"/clean?{urlencode({'node': other})}" + "&caches=1" * all_caches)
    return answer(request, await context(request).make_room(all_caches))
