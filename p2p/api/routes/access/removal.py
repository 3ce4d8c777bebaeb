"""Endpoints that remove a node from the cluster, list the removed nodes, and readmit one."""

from __future__ import annotations

from typing import Annotated, NotRequired

from aiohttp import web
from pydantic import Field
from typing_extensions import TypedDict

from coordination.errors import Refused
from coordination.jobs.field_types import StrictModel
from coordination.leader.files.departures import FOR_REMOVAL
from coordination.removal import DONE
from coordination.responses import At, says
from p2p.access import untrusted
from p2p.access.removal import CertificateOutcome, LockOut, Removals
from p2p.api.routes.jobs.queue import Nothing
from p2p.api.server.context import Context, answer, context
from p2p.api.server.errors import ProblemError
from p2p.api.server.operation import Json, operation
from p2p.api.server.policy import ADMIN, VIEWER, Policy, Routes
from p2p.cluster.lock_out import KIND

routes = Routes()

NODE = {"id": ("the node's id", {"type": "string", "minLength": 1})}


class ReadmitBody(StrictModel):
    """The options of a readmission."""

    new_certificate: bool = Field(False, description="free only the node's id, and keep its certificate locked out")


class NodeRemoved(TypedDict):
    node: str
    lock_out: LockOut


class NodeReadmitted(TypedDict):
    node: str
    was_removed: bool
    needs_invite: NotRequired[Annotated[bool, says("whether it was an untrusted node, whose credential has ended")]]


class RemovedNode(TypedDict):
    removed_at: At
    by: Annotated[str | None, says("the user who removed it, if that is known")]
    certificate: CertificateOutcome


class RemovedNodes(TypedDict):
    removed: Annotated[dict[str, RemovedNode], says("the nodes that are locked out, by id")]


@routes.post("/nodes/{id}/remove", Policy(ADMIN))
@operation("removeNode", body=Nothing, path=NODE, problems=(404, 409))
async def remove(request: web.Request, body: Nothing) -> Json[NodeRemoved]:
    """Removes a node and locks it out, even if it is running. It hands nothing over. Idempotent."""
    node_context, node = context(request), request.match_info["id"]
    check_known(node_context, node)
    if node == node_context.settings.node_id:
        if node_context.cluster.is_sole_voter():
            raise Refused(409, f"{node} is the only voter; nothing was done", field="id")
        await node_context.cluster.transfer(None)
        raise ProblemError(503, f"{node} has handed its leadership over")  # the request is retried with the next leader
    lock_out = await removals(node_context).lock_out(node)
    await node_context.operations.mark_node(node, "drain", f"{FOR_REMOVAL}operator{DONE}", 0)
    return answer(request, {"node": node, "lock_out": lock_out})


@routes.post("/nodes/{id}/readmit", Policy(ADMIN))
@operation("readmitNode", body=ReadmitBody, path=NODE, problems=(404, 409))
async def readmit(request: web.Request, body: ReadmitBody) -> Json[NodeReadmitted]:
    """Lets a removed node join again, and cancels its drain for removal."""
    node_context, node = context(request), request.match_info["id"]
    check_known(node_context, node)
    needs_invite = node in untrusted.ended(node_context.access)
    was_removed = await let_back_in(node_context, node, new_certificate=body.new_certificate)
    readmitted: NodeReadmitted = {"node": node, "was_removed": was_removed}
    return answer(request, {**readmitted, "needs_invite": True} if needs_invite else readmitted)


async def let_back_in(node_context: Context, node: str, *, new_certificate: bool) -> bool:
    """Returns whether the node was removed."""
    is_drained = bool(node_context.dispatcher.maintenance.removal_ms(node))
    if is_drained:
        await node_context.operations.mark_node(node, "undrain", "readmitted", None)
    return await removals(node_context).readmit(node, new_certificate=new_certificate) or is_drained


@routes.get("/admin/removed-nodes", Policy(VIEWER, awaits_deposed=True))
@operation("listRemovedNodes")
async def removed(request: web.Request) -> Json[RemovedNodes]:
    """Lists the nodes that are locked out."""
    records = await context(request).access.stored(KIND)
    rows = {
        node: RemovedNode(removed_at=record["removed_at"], by=record["by"], certificate=record["certificate"])
        for node, record in records.items()
        if record["locked"]
    }
    return answer(request, {"removed": rows})


def removals(node_context: Context) -> Removals:
    return Removals(node_context.access, node_context.cluster, node_context.dispatcher)


def check_known(node_context: Context, node: str) -> None:
    """Raises Problem (404) unless this is or was a node of the cluster."""
    dispatcher = node_context.dispatcher
    known = (
        node_context.nodes(),
        dispatcher.rounds.capacities,
        dispatcher.maintenance.marks,
        node_context.access.all(KIND),
        node_context.access.all(untrusted.KIND),
    )
    if not any(node in names for names in known):
        raise ProblemError(404, f"there is no node {node[:80]!r}", field="id")
