"""Relays a request to the one node that can serve it, such as the owner of a log, and streams the response back.

A node with an address is contacted directly. An outbound-only node is reached through the tunnel to one of its anchors.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator, Mapping
from types import MappingProxyType
from typing import Any

import aiohttp
from aiohttp import web

from coordination.errors import Refused
from coordination.http.link import BYTES
from coordination.retries import QUICK
from p2p.access.untrusted import is_untrusted
from p2p.api.server.bodies import is_msgpack
from p2p.api.server.context import Context, context
from p2p.api.server.errors import ProblemError
from p2p.api.server.operation import JSON, Relayed
from p2p.api.server.untrusted_responses import checked
from p2p.cluster.peer_client import NO_ROUTE, PACKED, PeerRefused, PeerRoute, PeerUnreachable
from p2p.cluster.transport.streams import NoTunnel, TunnelError
from p2p.cluster.transport.tunnel import MAX_UNTRUSTED_BYTES
from p2p.system import tls
from p2p.system.ids import NodeId
from p2p.transfer.listing import DATA_BYTES, WITH_CONTENT
from p2p.transfer.sparse_body import SPARSE

DIRECT = "X-P2P-Direct"  # set by a node that has already chosen the target
LIVE = "live"  # its value if the attempt is unfinished
NO_TUNNEL = "X-P2P-No-Tunnel"  # set by an anchor that has no tunnel to the target
NOT_HERE = "X-P2P-Not-Here"  # set by a node that lacks the data, which another may have
BEGIN_SECONDS = 5.0
TUNNEL_SECONDS = 3.0
CONNECT_SECONDS = 1.0
LISTEN_SECONDS = 0.5
NO_HEADERS: Mapping[str, str] = MappingProxyType({})
_READ_METHODS = ("GET", "HEAD")
_HEADERS_PASSED_ON = ("Range", "If-Range", "X-P2P-Kept", WITH_CONTENT, SPARSE)
_HEADERS_PASSED_BACK = (
    "Content-Type", "Content-Length", "Content-Range", "Content-Disposition", "Accept-Ranges", "ETag",
    "X-Content-Type-Options", "Retry-After",
    "X-P2P-Attempt", "X-P2P-Node", "X-P2P-Log-Offset", "X-P2P-Log-Start", "X-P2P-Log-Size", "X-P2P-Term", "X-P2P-Index",
    "X-P2P-Age-Seconds", "X-P2P-Consistency", "X-P2P-Log-Copied-At", "X-P2P-Kept", DATA_BYTES, SPARSE,
)  # fmt: skip


def elsewhere(request: web.Request, node: str | None, *, field: str = "node") -> str | None:
    """Returns `node` if it is another node, and None if it is this one or None. Raises Refused (404)."""
    node_context = context(request)
    if node is None or node == node_context.settings.node_id:
        return None
    if DIRECT in request.headers or not node_context.cluster.knows(node):
        raise Refused(404, f"there is no node {node[:80]!r}", field=field)
    return node


async def relay(
    request: web.Request,
    node: str,
    path: str,
    *,
    direct: str = "1",
    via_tunnel: bool = False,
    body: bytes = b"",
    added: Mapping[str, str] = NO_HEADERS,
) -> Relayed:
    """Requests `path` (with its query) from `node`, and streams the response with the `added` headers.

    `direct` is the value of the `DIRECT` header. `via_tunnel` allows only the node's tunnel to this node. Raises
    Refused (404) or Problem (502, 503, or 504 for a write that may have been executed).
    """
    node_context = context(request)
    query = request.rel_url.raw_query_string
    if via_tunnel:
        direct = request.headers.get(DIRECT, direct)
        return await _through_tunnel(request, node, f"{path}?{query}" if query else path, direct, body, added)
    deadline = time.monotonic() + TUNNEL_SECONDS
    while True:
        routes = node_context.cluster.routes_to(node)
        response, reason = await _try_all_routes(request, node, path, routes, direct, body, added)
        if response is not None:
            return response
        # A tunnel that is new, has broken or is moving to other anchors opens soon.
        may_open = node_context.cluster.expects_tunnel(node)
        if not may_open or time.monotonic() > deadline or not listens(node_context, request):
            if request.method in _READ_METHODS:
                raise ProblemError(503, f"node {node[:80]} is unreachable: {reason}", field="node")
            raise ProblemError(504, f"node {node[:80]} did not respond ({reason}): it may have been done", field="node")
        await asyncio.sleep(QUICK.pause_seconds())


async def ask(
    node_context: Context, node: str, path: str, *, seconds: float, body: Any = None, shape: Any = Any
) -> Any:
    """Returns the decoded response of `node` to ``GET path``, or with a `body` to a POST that is safe to repeat. The
    response must be small, and that of an untrusted node must have the type `shape`. Raises PeerUnreachable,
    PeerRefused or Refused (404)."""
    if not is_untrusted(node_context.access, node):
        return await _ask(node_context, node, path, seconds, body, None)
    response = await _ask(node_context, node, path, seconds, body, MAX_UNTRUSTED_BYTES)
    try:
        return checked(shape, response)
    except ValueError as error:
        raise PeerUnreachable(node, str(error), sent=True) from None


async def _ask(node_context: Context, node: str, path: str, seconds: float, body: Any, most_bytes: int | None) -> Any:
    failure: Exception = PeerUnreachable(node, NO_ROUTE, sent=False)
    deadline, method = time.monotonic() + seconds, "GET" if body is None else "POST"
    for address, prefix in node_context.cluster.routes_to(node):
        try:
            if address is None:
                return await _ask_through_tunnel(node_context, node, method, path, body, seconds)
            if (left := deadline - time.monotonic()) > 0:
                return await node_context.peers.call(
                    method, address, prefix + path, body, seconds=left, headers={DIRECT: "1"}, most_bytes=most_bytes
                )
        except PeerUnreachable as error:
            failure = error
    raise failure


async def _ask_through_tunnel(
    node_context: Context, node: str, method: str, path: str, body: Any, seconds: float
) -> Any:
    raw = b"" if body is None else json.dumps(body).encode()
    headers = [(DIRECT, "1"), *[("Content-Type", JSON)] * bool(raw)]
    opening = node_context.cluster.tunnel.open(NodeId(node), method, path, headers=headers, body=raw, timeout=seconds)
    try:
        async with await opening as response, asyncio.timeout(seconds):
            raw = await response.read()
        if response.status != 200:
            raise PeerRefused(response.status, "refused")
        return json.loads(raw)
    except (TunnelError, TimeoutError, ValueError, RecursionError) as error:
        raise PeerUnreachable(node, tls.describe_error(error), sent=True) from None


async def _try_all_routes(
    request: web.Request,
    node: str,
    path: str,
    routes: list[PeerRoute],
    direct: str,
    body: bytes,
    added: Mapping[str, str],
) -> tuple[Relayed | None, str]:
    """Tries each route to the node once. Returns the response, or None and the reason for the failure."""
    peers, reason = context(request).peers, NO_ROUTE
    for address, prefix in routes:
        if address is None:
            try:
                return await _through_tunnel(request, node, path, direct, body, added), ""
            except ProblemError as problem:
                if NO_TUNNEL not in problem.headers:
                    raise
                reason = problem.detail
                continue
        try:
            response = await _send_request(request, peers.url(address, prefix + path), direct, body)
        except (TimeoutError, aiohttp.ClientError, OSError) as error:
            reason = "timed out" if isinstance(error, TimeoutError) else tls.describe_error(error)  # omits the URL
            continue
        async with response:
            if NO_TUNNEL not in response.headers:
                relayed = await _pass_back(
                    request, response.status, dict(response.headers), response.content.iter_any(), added
                )
                return relayed, ""
            reason = f"{address} holds no tunnel to it now"
    return None, reason


async def _send_request(request: web.Request, url: str, direct: str, body: bytes) -> aiohttp.ClientResponse:
    async with asyncio.timeout(BEGIN_SECONDS):
        return await context(request).peers.relay_session.request(
            request.method,
            url,
            data=body or None,
            headers=_request_headers(request, direct, body),
            allow_redirects=False,
            timeout=aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_SECONDS),
        )


async def _pass_back(
    request: web.Request, status: int, headers: dict[str, str], chunks: AsyncIterator[bytes], added: Mapping[str, str]
) -> Relayed:
    """Streams the response to the client. If it is interrupted, the client's connection is aborted too, so that a
    partial log is not taken for a complete one. Raises Problem (404) for a `NOT_HERE` response."""
    if any(name.lower() == NOT_HERE.lower() for name in headers):
        raise ProblemError(404, "the node does not have it any more", headers={NOT_HERE: "1"})
    response = _response(status, headers)
    response.headers.update(added)
    await response.prepare(request)
    try:
        while (chunk := await next_chunk(request, chunks)) is not None:
            await response.write(chunk)
    except (aiohttp.ClientError, TunnelError, OSError) as error:
        raise ConnectionResetError(f"the response was interrupted: {error}") from None
    await response.write_eof()
    return Relayed(response)


async def next_chunk(request: web.Request, chunks: AsyncIterator[bytes]) -> bytes | None:
    """Returns the next chunk, or None at the end. Detects a client that disconnects while no data arrives."""
    waiting = asyncio.ensure_future(anext(chunks, None))
    try:
        while not waiting.done():
            await asyncio.wait([waiting], timeout=LISTEN_SECONDS)
            if not waiting.done() and not listens(context(request), request):
                raise ConnectionResetError("the client disconnected")
        return waiting.result()
    finally:
        if not waiting.done():
            waiting.cancel()
            await asyncio.wait([waiting])


def listens(node_context: Context, request: web.Request) -> bool:
    """Whether the client is still connected and this node is not stopping."""
    return not (node_context.stopping.is_set() or request.transport is None or request.transport.is_closing())


async def _through_tunnel(
    request: web.Request, node: str, target: str, direct: str, body: bytes, added: Mapping[str, str]
) -> Relayed:
    tunnel = context(request).cluster.tunnel
    headers = _request_headers(request, direct, body).items()
    try:
        opened = await tunnel.open(
            NodeId(node), request.method, target, headers=headers, body=body, timeout=BEGIN_SECONDS
        )
    except TunnelError as error:
        reason = "holds no tunnel to this one now" if isinstance(error, NoTunnel) else f"is unreachable: {error}"
        raise ProblemError(503, f"node {node[:80]} {reason}", headers={NO_TUNNEL: "1"}, field="node") from None
    async with opened as response:
        return await _pass_back(request, response.status, dict(response.headers), aiter(response.chunks), added)


def _request_headers(request: web.Request, direct: str, body: bytes) -> dict[str, str]:
    headers = {DIRECT: direct}
    headers |= {name: request.headers[name] for name in _HEADERS_PASSED_ON if name in request.headers}
    if request.method not in _READ_METHODS:
        of_body = PACKED if is_msgpack(request) else BYTES
        headers["Content-Type"] = of_body if body else JSON  # an empty body is read as {}
    return headers


def _response(status: int, headers: dict[str, str]) -> web.StreamResponse:
    by_lower_name = {name.lower(): value for name, value in headers.items()}
    return web.StreamResponse(
        status=status, headers={n: by_lower_name[n.lower()] for n in _HEADERS_PASSED_BACK if n.lower() in by_lower_name}
    )
