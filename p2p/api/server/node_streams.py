"""Opens a two-way stream to another node: a WebSocket to it or to one of its anchors, or a stream in its tunnel."""

from __future__ import annotations

import asyncio

import aiohttp

from coordination.errors import Refused
from p2p.api.server.byte_streams import ByteStream, OverTunnel, OverWebSocket
from p2p.api.server.relay import BEGIN_SECONDS, DIRECT
from p2p.cluster.cluster import Cluster
from p2p.cluster.peer_client import NO_ROUTE, PeerClient
from p2p.cluster.transport.streams import TunnelError
from p2p.system import tls
from p2p.system.ids import NodeId


async def relayed(cluster: Cluster, peers: PeerClient, node: str, path: str) -> ByteStream:
    """Tries each route to the node once. An anchor finds the node in `path`. Raises Refused (503)."""
    reason = NO_ROUTE
    for address, _ in cluster.routes_to(node, open_tunnel=True):
        if address is None:
            return await through_tunnel(cluster, node, path)
        try:
            async with asyncio.timeout(BEGIN_SECONDS):
                return OverWebSocket(
                    await peers.relay_session.ws_connect(peers.url(address, path), headers={DIRECT: "1"})
                )
        except aiohttp.WSServerHandshakeError as error:
            reason = f"{address} responded with HTTP {error.status}"
        except (TimeoutError, aiohttp.ClientError, OSError) as error:
            reason = "timed out" if isinstance(error, TimeoutError) else tls.describe_error(error)
    raise Refused(503, f"the job's node {node[:80]} is unreachable: {reason}", field="node")


async def through_tunnel(cluster: Cluster, node: str, path: str) -> ByteStream:
    """Raises Refused (503)."""
    try:
        stream = await cluster.tunnel.connect(NodeId(node), path, timeout=BEGIN_SECONDS)
    except TunnelError as error:
        raise Refused(503, f"the job's node {node[:80]} is unreachable: {error}", field="node") from None
    if stream is None:
        raise Refused(503, f"the job's node {node[:80]} has rejected the connection", field="node")
    return OverTunnel(stream)
