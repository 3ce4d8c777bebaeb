"""``/trees/{root}/drop``: by this, nodes tell each other of files that nobody needs any more."""

from __future__ import annotations

from aiohttp import web

from p2p.api.routes.trees import root_of
from p2p.api.server.bodies import check_query
from p2p.api.server.context import answer, context

routes = web.RouteTableDef()


@routes.post("/trees/{root}/drop")
async def drop(request: web.Request) -> web.Response:
    """Has this node delete its copy now, unless a name or a job needs it: ``{"dropped"}``."""
    check_query(request)
    return answer(request, {"dropped": await context(request).files.old.drop(root_of(request))})
