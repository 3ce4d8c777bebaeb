"""Connections to the inside of a running job, through any node, for ``p2pctl jobs exec``, ``p2pctl jobs shell`` and
ssh.

``/jobs/{id}/entrance`` says where the job runs. ``/enter/NODE/JOB/ATTEMPT/PROGRAM`` is a WebSocket whose binary
messages form a byte stream to a new process in the job (`p2p.features.interactive.in_job`). The stream from the job
starts with a line of JSON, which is ``{}`` or has the ``status`` and ``detail`` of an error.

The first node checks the caller and writes the audit record. It relays to the job's node, or to an anchor of an
outbound-only node, which continues through the tunnel.
"""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any
from urllib.parse import quote, unquote

from aiohttp import web
from typing_extensions import TypedDict

from coordination.errors import Refused
from p2p.access import confinement
from p2p.api.routes.jobs.logs import JOB, JOB_ID, RANK, attempt_worker, find_job, find_one, id_in_path
from p2p.api.server import audit, byte_streams, ownership
from p2p.api.server.byte_streams import BROKEN, ByteStream, OverSocket, OverTunnel, OverWebSocket
from p2p.api.server.context import CONTEXT, Context, answer, context
from p2p.api.server.node_streams import relayed, through_tunnel
from p2p.api.server.operation import Json, operation
from p2p.api.server.policy import LOCAL, MEMBER, Policy, Routes
from p2p.cluster.transport.streams import TunnelStream
from p2p.features.interactive.entrance import Entries
from p2p.features.interactive.protocol import PROGRAMS

routes = Routes(tag="enter")

PATH = "/enter/{node}/{job}/{attempt}/{program}"
ENTRIES = web.AppKey("entries", Entries)
_TARGET = re.compile(rf"/enter/[^/]+/(?P<job>{JOB_ID.pattern})/(?P<attempt>[0-9]{{1,9}})/(?P<program>[a-z]+)")
_ACCEPTED = b"{}\n"


class Entrance(TypedDict):
    """Where a running job can be entered."""

    job: str
    attempt: int
    node: str


@routes.get("/jobs/{id}/entrance", Policy(MEMBER, LOCAL))
@operation("getEntrance", query=(RANK,), path=JOB, problems=(404, 409, 503))
async def entrance(request: web.Request) -> Json[Entrance]:
    """Checks that the caller may enter a running job, and says where it runs. `p2pctl jobs exec` and
    `p2pctl jobs shell` use it. Only the job's owner and admins may enter."""
    rank = RANK.of(request)
    job = await find_one(context(request), id_in_path(request), "shell")
    ownership.check_owner(f"job {job['id']}", job.get("user"), field="id")
    if job["state"] != "running":
        advice = "opens a copy of it" if job["finished_at"] else "waits until it runs"
        raise Refused(409, f"job {job['id']} is {job['state']}; `p2pctl jobs shell {job['id']}` {advice}", field="id")
    _check_confined(context(request), job, job["attempt"])
    node = attempt_worker(job, job["attempt"], rank)
    assert node is not None, "a running job has a node"
    return answer(request, {"job": job["id"], "attempt": job["attempt"], "node": node})


@routes.get(PATH, Policy(MEMBER, LOCAL, held=True), allow_head=False)
async def enter(request: web.Request) -> web.StreamResponse:
    """Connects the caller to a new process in a job."""
    node_context, (node, job, attempt, program) = context(request), request.match_info.values()
    path = f"/enter/{quote(node, safe='')}/{job}/{attempt}/{program}"
    number = _parse(path)[1]
    if ownership.is_restricted():
        record = await find_job(node_context, job)
        ownership.check_owner(f"job {record['id']}", record.get("user"), field="id")
        _check_confined(node_context, record, number)
    response = web.WebSocketResponse(compress=False)
    if not response.can_prepare(request):
        raise Refused(400, "this needs a WebSocket; use p2pctl jobs exec", field="Upgrade")
    is_here, is_relayed = node == node_context.settings.node_id, audit.is_from_node(node_context, request)
    # An anchor without a tunnel rejects the handshake, so that the first node tries the next one.
    onward = await through_tunnel(node_context.cluster, node, path) if is_relayed and not is_here else None
    client = OverWebSocket(response)
    try:
        if not is_relayed:
            await audit.record_entry(node_context, job, f"node={node} attempt={attempt} program={program}")
        await response.prepare(request)
        if is_here:
            await _serve_here(request.app, client, path)
        else:
            onward = onward or await relayed(node_context.cluster, node_context.peers, node, path)
            await byte_streams.splice(client, onward, node_context.stopping)
    except Refused as error:
        await _refuse(client, error)
    finally:
        await asyncio.gather(
            *(byte_streams.close(stream) for stream in (onward, client if response.prepared else None) if stream)
        )
    return response


def _check_confined(node_context: Context, job: Mapping[str, Any], attempt: int) -> None:
    """Raises Refused (403) if the attempt would be a member's way out of confinement."""
    is_confined = attempt == job["attempt"] and "unconfined_on" in job
    if not is_confined and ownership.is_restricted() and confinement.applies_to(node_context.access, job.get("user")):
        raise Refused(
            403,
            f"this attempt of job {job['id']} started before it had to be confined, so only an admin may enter it; "
            f"to restart it confined: p2pctl jobs release {job['id']}",
            field="id",
        )


def _parse(path: str) -> tuple[str, int, str]:
    """The job, the attempt and the module of the program. Raises Refused (404)."""
    found = _TARGET.fullmatch(unquote(path))
    if found is None or found["program"] not in PROGRAMS:
        raise Refused(404, "there is no such job, attempt or program", field="id")
    return found["job"], int(found["attempt"]), PROGRAMS[found["program"]]


async def _serve_here(app: web.Application, client: ByteStream, path: str) -> None:
    """Raises Refused."""
    with app[ENTRIES].counted(), await app[ENTRIES].enter(*_parse(path)) as connection, suppress(*BROKEN):
        await client.write(_ACCEPTED)
        await byte_streams.splice(client, OverSocket(connection), app[CONTEXT].stopping)


async def serve_tunnel(app: web.Application, path: str, stream: TunnelStream) -> None:
    """Serves a connection that an anchor relays to this outbound-only node."""
    try:
        await _serve_here(app, OverTunnel(stream), path)
    except Refused as error:
        await _refuse(OverTunnel(stream), error)


async def _refuse(client: ByteStream, error: Refused) -> None:
    with suppress(*BROKEN):
        await client.write(json.dumps({"status": error.status, "detail": error.detail}).encode() + b"\n")
