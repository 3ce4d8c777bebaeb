"""``/jobs/{id}/ports``: access to the TCP ports of a running job, through any node.

``/ports/NODE/JOB/ATTEMPT/PORT/CONNECTION`` is one TCP connection for `coordination.http.ports`, which names it. A GET
opens it and streams the job's bytes. Each POST sends its body, and ``?end=1`` sends EOF. ``?at=`` is the number of
bytes sent before, which makes a POST safe to retry. Both are relayed like other requests, also to outbound-only nodes.

Only ports on which a process of the job listens can be reached, so this gives no access to the node's network.

A port such as Jupyter's runs code as the job, so only the job's owner and admins may connect. The exception is the
`port` of a service, which is also open to the members in its `share` and to their jobs. The node that a client calls
decides, and closes the connection when the client's token or role ends (`p2p.api.server.open_reads`).
"""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import AsyncIterator
from typing import Annotated, cast

from aiohttp import web
from typing_extensions import TypedDict

from coordination.access.callers import CALLER
from coordination.errors import Refused, not_owner, not_shared
from coordination.http.link import BYTES
from coordination.jobs.received import AnyRecord
from coordination.jobs.values import services
from coordination.responses import says
from p2p.access import users
from p2p.api.routes.jobs.logs import JOB, JOB_ID, NODE, RANK, find_job
from p2p.api.routes.jobs.processes import ONE_OF_THEM, ask_its_node, running_attempt
from p2p.api.server import audit, ownership
from p2p.api.server.bodies import query_int, query_text, read_raw, refuse_others
from p2p.api.server.context import Context, answer, context
from p2p.api.server.errors import ProblemError
from p2p.api.server.operation import Json, operation
from p2p.api.server.policy import LOCAL, MEMBER, VIEWER, Policy, Routes
from p2p.api.server.relay import elsewhere, next_chunk, relay
from p2p.worker.inspection.ports import Port, PortConnection, listening

routes = Routes()

PATH = "/ports/{node}/{job}/{attempt}/{port}/{connection}"
MOST_CONNECTIONS = 500
CONNECT_SECONDS = 2.0
ROOM_SECONDS = 3.0  # how long to wait for the job to read earlier data
CHUNK_BYTES = 64 << 10
AUDIT_SECONDS = 3_600  # a client may connect for each of its requests, and would displace all other records
MOST_REMEMBERED = 10_000
# This stream has the dashboard's origin, so a browser must never render or execute it.
_NOT_A_PAGE = {"Content-Type": BYTES, "X-Content-Type-Options": "nosniff"}
_NAME = re.compile("[0-9a-zA-Z]{16,64}")  # of a connection; knowing it grants write access


class ListeningPort(TypedDict):
    """A TCP port on which a process of a job listens."""

    port: int
    pid: int
    command: Annotated[str, says("name of the program")]


class JobPorts(TypedDict):
    """The ports of a running job on one node."""

    job: str
    attempt: int
    node: str
    ports: list[ListeningPort]


@routes.get("/jobs/{id}/ports", Policy(VIEWER, LOCAL))
@operation("getPorts", query=(RANK, NODE), path=JOB, problems=(404, 409, 503), beyond=ONE_OF_THEM)
async def ports(request: web.Request) -> Json[JobPorts]:
    """Lists the TCP ports on which a running job listens. `p2pctl jobs port-forward` forwards them to your machine."""
    node_context, running = context(request), await running_attempt(request, "ports")
    if running.node is None:
        raise Refused(409, f"job {running.job} does not run now", field="id")
    if running.node == node_context.settings.node_id:
        return answer(request, await ports_here(node_context, running.job, running.attempt))
    return answer(request, cast(JobPorts, await ask_its_node(node_context, running, "ports")))


async def ports_here(node_context: Context, job: str, attempt: int) -> JobPorts:
    """Returns the ports of a local attempt. Raises Refused (503) if they cannot be read in time."""
    found = await local_ports(node_context, job, attempt)
    rows = [ListeningPort(port=listener.port, pid=listener.pid, command=listener.command) for listener in found]
    return {"job": job, "attempt": attempt, "node": node_context.settings.node_id, "ports": rows}


async def local_ports(node_context: Context, job: str, attempt: int) -> list[Port]:
    async def look() -> list[Port]:  # reads all processes, so a burst of connections shares it
        pids = await node_context.attempt_pids(job, attempt)
        return await asyncio.to_thread(listening, pids) if pids else []

    return await node_context.port_lookups.result(f"{job}/{attempt}", look)


@routes.get(PATH, Policy(MEMBER, LOCAL), allow_head=False)
async def connect(request: web.Request) -> web.StreamResponse:
    """Opens a connection to a job's port, and streams the bytes received from it."""
    refuse_others(request, ())
    await check_access(request, request.match_info["job"], request.match_info["port"])
    if (node := elsewhere(request, request.match_info["node"])) is not None:
        return await relay(request, node, request.rel_url.raw_path)
    connections, name = context(request).port_connections, request.match_info["connection"]
    if not _NAME.fullmatch(name) or name in connections:
        raise Refused(409, "a connection needs a new name of 16 to 64 letters and digits", field="connection")
    if len(connections) >= MOST_CONNECTIONS:
        raise ProblemError(503, f"this node has reached its limit of {MOST_CONNECTIONS} connections to job ports")
    reader, writer = await _open(request)
    connections[name] = PortConnection(writer, request.match_info["job"])
    try:
        response = web.StreamResponse(headers=_NOT_A_PAGE)
        await response.prepare(request)
        await response.write(b"")  # flushes the headers, which the client waits for
        chunks = _chunks(reader)
        while (chunk := await next_chunk(request, chunks)) is not None:
            await response.write(chunk)
        await response.write_eof()
        return response
    finally:
        connections.pop(name, None)
        writer.transport.abort()


async def check_access(request: web.Request, job_id: str, port: str) -> None:
    """Raises Refused (403, 404, 503)."""
    if not ownership.is_restricted():
        return
    node_context, name = context(request), CALLER.get().name
    job = await find_job(node_context, job_id)
    if job.get("user") == name:
        return
    if service := job.get("stands_in_for"):
        job = await find_job(node_context, service)
    if (shared := services.shared_port(job, name)) is None or _is_namesake(node_context, job, name):
        raise not_owner(f"job {job['id']}", job.get("user"), field="id")
    if port != str(shared):
        raise not_shared(job["id"], shared)
    await _audit_shared(node_context, job["id"], shared)


def _is_namesake(node_context: Context, job: AnyRecord, name: str | None) -> bool:
    """Whether the service was shared with a removed user, whose name now belongs to the caller."""
    user = node_context.access.get(users.USER, name or "")
    return services.MEMBERS not in job["share"] and (user is None or user["created_at"] > job["created_at"])


async def _audit_shared(node_context: Context, job: str, port: int) -> None:
    caller, seen = CALLER.get(), node_context.shared_connections
    key = (caller, job, int(time.time() // AUDIT_SECONDS))
    if key not in seen:
        if len(seen) >= MOST_REMEMBERED:
            seen.clear()
        seen.add(key)
        await audit.record_entry(node_context, job, f"port={port}", verb="CONNECT")


async def _open(request: web.Request) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Connects to the job's port. Raises Refused (404) and Problem (502)."""
    job, attempt, port = (request.match_info[name] for name in ("job", "attempt", "port"))
    sound = JOB_ID.fullmatch(job) and attempt.isdecimal() and port.isdecimal() and len(attempt + port) < 15
    found = await local_ports(context(request), job, int(attempt)) if sound else []
    error: OSError | TimeoutError | None = None
    for host in (host for listener in found if listener.port == int(port) for host in listener.hosts):
        try:
            async with asyncio.timeout(CONNECT_SECONDS):
                return await asyncio.open_connection(host, int(port))
        except (OSError, TimeoutError) as failure:
            error = failure
    if error is not None:
        raise ProblemError(502, f"cannot connect to port {port} of job {job}: {error or 'timed out'}", field="port")
    raise Refused(404, f"job {job[:80]} does not listen on port {port[:8]} here", field="port")


async def _chunks(reader: asyncio.StreamReader) -> AsyncIterator[bytes]:
    while chunk := await reader.read(CHUNK_BYTES):
        yield chunk


@routes.post(PATH, Policy(MEMBER, LOCAL, audit=None, accepts_bytes=True))
async def send(request: web.Request) -> web.StreamResponse:
    """Sends bytes on an open connection. After a 503, none were sent."""
    refuse_others(request, ("at", "end"))
    body = await read_raw(request)
    if (node := elsewhere(request, request.match_info["node"])) is not None:
        return await relay(request, node, request.rel_url.raw_path_qs, body=body)
    connection = context(request).port_connections.get(request.match_info["connection"])
    if connection is None or connection.writer.is_closing():
        raise Refused(404, "this connection is closed", field="connection")
    at = query_int(request, "at", least=0, most=1 << 60) or 0
    try:
        async with asyncio.timeout(ROOM_SECONDS):
            await connection.writer.drain()
        if at > connection.received:
            raise Refused(409, f"does not match the {connection.received} bytes received so far", field="at")
        if at == connection.received:  # otherwise this is a retry
            connection.writer.write(body)
            connection.received += len(body)
        if query_text(request, "end", ("0", "1")) == "1" and connection.writer.can_write_eof():
            connection.writer.write_eof()
    except TimeoutError:
        raise ProblemError(503, "the job is not reading; nothing was sent") from None
    except (OSError, RuntimeError) as error:
        raise Refused(404, f"this connection is closed: {error}", field="connection") from None
    return answer(request, {"sent": len(body)})
