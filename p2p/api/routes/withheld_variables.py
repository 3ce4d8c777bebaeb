"""``/withheld-variables``: the nodes' variables that confined jobs do not inherit.

Only admins may list them, because the names show which credentials a node has.
"""

from __future__ import annotations

import asyncio
import os
from typing import Annotated

from aiohttp import web
from typing_extensions import TypedDict

from coordination.responses import says
from coordination.wording import plain
from p2p.api.server.context import answer, context
from p2p.api.server.operation import Json, flag, operation
from p2p.api.server.other_nodes import gather
from p2p.api.server.policy import ADMIN, LOCAL, Policy, Routes
from p2p.worker.confinement import variables
from p2p.worker.machine import job_environment

routes = Routes()

THIS_NODE_ONLY = flag("here", "1: only those of this node")
_OF_EACH_JOB = {"HOME", "PWD"}


class WithheldVariables(TypedDict):
    """The names of the variables that an admin's job inherits from each node, and a confined job does not."""

    nodes: dict[str, list[str]]
    unreachable: Annotated[list[str], says("nodes that did not respond")]


@routes.get("/withheld-variables", Policy(ADMIN, LOCAL))
@operation("getWithheldVariables", query=(THIS_NODE_ONLY,))
async def withheld_variables(request: web.Request) -> Json[WithheldVariables]:
    """Lists the names of the nodes' variables that confined jobs do not inherit."""
    here = context(request)
    members = {} if THIS_NODE_ONLY.of(request) else here.nodes()
    others = [node for node, member in members.items() if node != here.settings.node_id and member.get("resources")]
    path = "/withheld-variables?here=1"
    found, silent = await gather(here, others, path, lambda node, body: body["nodes"][node], shape=WithheldVariables)
    if here.settings.worker:
        env = await asyncio.to_thread(job_environment.environment, os.environ)
        found[here.settings.node_id] = sorted(env.keys() - variables.inherited(env).keys() - _OF_EACH_JOB)
    nodes = {node: [plain(name) for name in names] for node, names in sorted(found.items())}
    return answer(request, {"nodes": nodes, "unreachable": silent})
