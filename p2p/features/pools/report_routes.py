"""``/join/pool/report``, where a pool's machine says which step it has reached, or why it cannot join.

The report is stored in the machine's record, on which the leader's loop acts. Its key is derived from the join token
(`p2p.access.join_script.report_key`), and is valid until the machine has joined or is released.
"""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import replace

from aiohttp import web
from pydantic import Field
from typing_extensions import TypedDict

from config.settings import NODE_ID
from coordination.errors import Refused
from coordination.jobs.field_types import StrictModel
from coordination.pools.records import MachinePool
from p2p.access import join_script
from p2p.access.cluster_token import digest
from p2p.api.routes.access.invites import TOKEN, reject_token
from p2p.api.server.context import Context, answer, context
from p2p.api.server.operation import Json, operation
from p2p.api.server.policy import OPEN, Policy, Routes
from p2p.features.pools.join_routes import MAX_WRITES
from p2p.features.pools.provider_calls import one_line
from p2p.features.pools.routes import LOOP
from p2p.runner.masking import SHORTEST_PART, Mask

routes = Routes(tag="pool_reports")

EXAMPLE = {"name": "slurm-1f2e3d4c-1", "step": "installing the release"}
_CREDENTIALS = re.compile(rf"{join_script.POOL_PREFIX}[\w-]+|(?<=://)[^/\s]+(?=@)")  # join tokens, and those in URLs


class JoinReport(StrictModel):
    """The progress or the failure of a machine that has not joined."""

    name: str = Field(pattern=NODE_ID.pattern, description="the name of the machine")
    step: str = Field("", max_length=200, description="the step that it has reached")
    error: str = Field("", max_length=join_script.MAX_REPORT_CHARS, description="why it cannot join")


class ReportReceipt(TypedDict):
    """The response to a report."""

    name: str


@routes.post("/join/pool/report", Policy(OPEN, audit=None))  # it checks a key itself
@operation("reportPoolJoin", body=JoinReport, example=EXAMPLE, headers=(TOKEN,), problems=(401, 429))
async def report(request: web.Request, body: JoinReport) -> Json[ReportReceipt]:
    """Records how far a pool's machine has come. A machine that reports an error is released. In place of the join
    token, send the SHA-256 of the word `report`, a space and the token, in hexadecimal."""
    node_context, loop = context(request), request.app[LOOP]
    for _ in range(MAX_WRITES):
        await node_context.read_point(request)
        stored = await loop.store.read()
        machine, presented = stored.machines.get(body.name), digest(request.headers.get(TOKEN.name, ""))
        if machine is None or not machine.state.is_coming or machine.report_digest != presented:
            raise await reject_token(
                request, f"the key is not valid for {body.name!r}, or it has joined or was released"
            )
        mask = await _mask(node_context, stored.pools[machine.pool])
        step, failure = (one_line(_CREDENTIALS.sub("***", mask.text(text)), Mask()) for text in (body.step, body.error))
        after = replace(machine, step=step or machine.step, failure=machine.failure or failure)
        try:
            await loop.store.write(stored, machines=[after] if after != machine else [])
        except Refused as error:
            if error.status != 409:
                raise
        else:
            loop.poke()
            return answer(request, {"name": body.name})
    raise Refused(503, f"the record of {body.name} keeps changing; nothing was done")


async def _mask(node_context: Context, pool: MachinePool) -> Mask:
    """Every viewer reads the report. The node option `env` may have credentials, and a script may pass on secrets."""
    values = [value for value in pool.node.get("env", {}).values() if len(value) >= SHORTEST_PART]
    for variable, name in pool.secrets.items():
        with suppress(Refused):  # it was deleted
            values += (await node_context.secrets.for_attempt(pool.owner, {variable: name})).values.values()
    return Mask([*values, node_context.token.current or ""])
