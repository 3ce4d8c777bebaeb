"""``/peer/needed/NODE/JOB/ATTEMPT/PORT``: a WebSocket with one connection to a component's port (`connections`).

An anchor of an outbound-only node continues through its tunnel. An untrusted node may connect only to the ports that
its own attempts need. As with ``p2pctl jobs port-forward``, only a port on which the job listens can be reached.
"""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress
from urllib.parse import quote

from aiohttp import web

from coordination.access.callers import CALLER
from coordination.errors import Refused
from coordination.leader.components.readiness import NeededPort
from p2p.api.routes.jobs.ports import CONNECT_SECONDS, local_ports
from p2p.api.server import byte_streams, node_streams
from p2p.api.server.byte_streams import BROKEN, ByteStream, OverTunnel, OverWebSocket
from p2p.api.server.context import Context, context
from p2p.api.server.policy import LOCAL, NODE, Policy, Routes
from p2p.cluster.transport.streams import TunnelStream
from p2p.features.components.connections import ForwardedConnection, set_up
from p2p.node.parts import NodeParts
from p2p.worker.dispatcher_client import DispatcherClient

routes = Routes(tag="peer")

LEADER = web.AppKey("leader", DispatcherClient)
PREFIX = "/peer/needed/"
PATH = PREFIX + "{node}/{job}/{attempt:[0-9]{1,9}}/{port:[0-9]{1,5}}"


async def open_stream(node: NodeParts, to: NeededPort) -> ByteStream:
    """Raises Refused."""
    path = f"{PREFIX}{quote(to.node, safe='')}/{to.job}/{to.attempt}/{to.port}"
    if isinstance(stream := await node_streams.relayed(node.cluster, node.peers, to.node, path), OverWebSocket):
        stream.keep_alive()
    return stream


@routes.get(PATH, Policy(NODE, LOCAL, held=True, for_workers=True), allow_head=False)
async def connect(request: web.Request) -> web.StreamResponse:
    """Connects a node's forward to the port of a component."""
    node_context, (node, job, _, port) = context(request), request.match_info.values()
    caller, path = CALLER.get().untrusted_node, request.rel_url.raw_path
    if caller and not await request.app[LEADER].may_connect(caller, job, int(port)):
        raise Refused(403, f"{caller} is an untrusted node, and none of its jobs needs this port", field="port")
    response = web.WebSocketResponse(compress=False)
    if not response.can_prepare(request):
        raise Refused(400, "this needs a WebSocket", field="Upgrade")
    is_here = node == node_context.settings.node_id
    onward = None if is_here else await node_streams.through_tunnel(node_context.cluster, node, path)
    client = OverWebSocket(response)
    try:
        await response.prepare(request)
        client.keep_alive()
        if onward is None:
            await _serve(node_context, path, client)
        else:
            await byte_streams.splice(client, onward, node_context.stopping)
    finally:
        await asyncio.gather(*map(byte_streams.close, filter(None, (onward, client if response.prepared else None))))
    return response


async def serve_tunnel(node_context: Context, path: str, stream: TunnelStream) -> None:
    await _serve(node_context, path, OverTunnel(stream))


async def _serve(node_context: Context, path: str, stream: ByteStream) -> None:
    """Returns without accepting the connection if the job does not listen."""
    job, attempt, port = path.split("/")[-3:]
    with suppress(Refused, *BROKEN):
        found = await local_ports(node_context, job, int(attempt))
        for host in (host for listener in found if listener.port == int(port) for host in listener.hosts):
            with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as local:
                set_up(local)
                try:
                    async with asyncio.timeout(CONNECT_SECONDS):
                        await asyncio.get_running_loop().sock_connect(local, (host, int(port)))
                except OSError:
                    continue
                connection = ForwardedConnection(stream, local)
                await connection.accept()
                await connection.carry()
                return
