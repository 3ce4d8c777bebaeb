"""``/admin/*``: operator commands for voters, leadership and elections."""

from __future__ import annotations

from typing import Annotated

from aiohttp import web
from pydantic import Field

from coordination.jobs.field_types import StrictModel, Text
from p2p.api.routes.jobs.queue import Nothing
from p2p.api.server.context import answer, context
from p2p.api.server.operation import CONSISTENCY, Json, fresh, operation
from p2p.api.server.policy import ADMIN, LOCAL, VIEWER, Policy, Routes
from p2p.cluster.voter_admin import Led, Standing, Voters

routes = Routes()

NodeName = Annotated[Text, Field(min_length=1, max_length=63)]


class NodeBody(StrictModel):
    """The target node."""

    node: NodeName = Field(description="the node's id")


class TransferBody(StrictModel):
    """The target of a leadership transfer."""

    to: NodeName | None = Field(None, description="the voter to make leader; by default the first successor")


@routes.get("/admin/voters", Policy(VIEWER, awaits_deposed=True, tokenless=True))
@operation("listVoters", fresh(), query=(CONSISTENCY,))
async def voters(request: web.Request) -> Json[Voters]:
    """Lists the voters as the leader sees them, with their disk ids and journal positions."""
    node_context = context(request)
    return answer(request, await node_context.cluster.voters(), as_of=node_context.as_of())


@routes.post("/admin/voters/add", Policy(ADMIN, extra_seconds=70.0, awaits_deposed=True))  # a new voter has to catch up
@operation("addVoter", body=NodeBody, example={"node": "gpu-07"}, problems=(404, 409))
async def add(request: web.Request, body: NodeBody) -> Json[Voters]:
    """Adds a node as a learner, which becomes a voter once it has caught up."""
    return answer(request, await context(request).cluster.add_voter(body.node))


@routes.post("/admin/voters/remove", Policy(ADMIN, extra_seconds=70.0, awaits_deposed=True))
@operation("removeVoter", body=NodeBody, example={"node": "gpu-07"}, problems=(404, 409))
async def remove(request: web.Request, body: NodeBody) -> Json[Voters]:
    """Removes a node's vote. It stays in the cluster. For the leader, the response waits until another voter leads."""
    return answer(request, await context(request).cluster.remove_voter(body.node))


@routes.post("/admin/leadership/transfer", Policy(ADMIN, awaits_deposed=True))
@operation("transferLeadership", body=TransferBody, example={"to": "gpu-07"}, problems=(409,))
async def transfer(request: web.Request, body: TransferBody) -> Json[Led]:
    """Transfers leadership to another voter, and responds once that voter leads."""
    return answer(request, await context(request).cluster.transfer(body.to))


@routes.post("/admin/election/start", Policy(ADMIN, LOCAL))
@operation("startElection", body=Nothing, problems=(409,))
async def election(request: web.Request, body: Nothing) -> Json[Led | Standing]:
    """Transfers leadership to the first successor. If there is no leader, this voter starts an election immediately."""
    return answer(request, await context(request).cluster.start_election())
