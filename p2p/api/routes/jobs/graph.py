"""``/jobs/{id}/graph``: the pipeline that a job is part of."""

from __future__ import annotations

from aiohttp import web

from coordination.errors import Refused
from coordination.reads.graph import Graph
from coordination.responses import AsOf
from p2p.api.routes.jobs.records import JOB
from p2p.api.server.context import answer, context
from p2p.api.server.operation import FRESHNESS, Json, fresh, operation
from p2p.api.server.policy import VIEWER, Policy, Routes

routes = Routes()


class JobGraph(Graph):
    """The steps that are connected to a job or an array."""

    as_of: AsOf


@routes.get("/jobs/{id}/graph", Policy(VIEWER))
@operation("getJobGraph", fresh(), query=FRESHNESS, path=JOB, problems=(404,))
async def graph(request: web.Request) -> Json[JobGraph]:
    """Returns the jobs and arrays that dependencies connect to this one, with their states, including finished ones."""
    as_of, id = await context(request).read_point(request), request.match_info["id"]
    found = await context(request).dispatcher.ask(lambda reader: reader.graphs.around(id, reader.last_seq()))
    if found is None:
        raise Refused(404, f"there is no job {id[:80]!r}", field="id")
    return answer(request, {**found, "as_of": as_of}, as_of=as_of)
