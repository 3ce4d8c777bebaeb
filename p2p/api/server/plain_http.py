"""Decides which unencrypted requests a node with TLS serves, and tells the senders of the others what works instead.

Plain HTTP is for requests that cross no network: those from this machine, which include an ssh tunnel's. The setting
`plain_http_networks` adds networks that the operator has protected in another way. Nodes never use it.
"""

from __future__ import annotations

import logging
import time

from aiohttp import web

from coordination.releases import IN_CLEAR, NEEDS_TLS
from p2p.api.server import sender
from p2p.api.server.context import Context
from p2p.api.server.errors import ProblemError
from p2p.cluster.refused_nodes import ASKER
from p2p.cluster.transport.rate_limited_log import RateLimitedLog

log = logging.getLogger(__name__)
_limited_log = RateLimitedLog(log, 60.0, time.monotonic)

PEER_PATHS = "/peer/"
_FOR_OPERATORS = ("/peer/hello", "/peer/links")  # the doctor and the runbooks read these too


def is_between_nodes(request: web.Request) -> bool:
    return ASKER in request.headers or (request.path.startswith(PEER_PATHS) and request.path not in _FOR_OPERATORS)


def check(request: web.Request, context: Context) -> None:
    """Raises Problem (400) for an unencrypted request that needs TLS."""
    is_encrypted = request.get_extra_info("ssl_object") is not None  # `request.secure` believes the request line
    if is_encrypted or request.path == "/health":
        return
    if is_between_nodes(request):
        if node := request.headers.get(ASKER):
            context.cluster.refused.note(node, IN_CLEAR)
            _limited_log.log(logging.WARNING, "", "refused the node at %s: %s", request.remote, IN_CLEAR)
        raise ProblemError(400, f"the sender is rejected as a node: {IN_CLEAR}", code=NEEDS_TLS)
    if not sender.is_this_machine(request) and not sender.is_in(request, context.settings.plain_http_networks):
        raise ProblemError(400, _advice(request, context), code=NEEDS_TLS)


def _advice(request: web.Request, context: Context) -> str:
    port = (request.get_extra_info("sockname") or (None, context.settings.port))[1]
    advice = (
        f"this node accepts plain HTTP only from its own machine. Use `ssh HOST curl localhost:{port}/status`, or "
        f"copy ca.pem from a node's data directory and use `curl --cacert ca.pem https://HOST:{port}/status` with a "
        "token. p2pctl takes an https:// URL. For a VPN, a proxy or Docker's port mapping, set plain_http_networks"
    )
    if "Authorization" in request.headers:
        advice += ". The token in this request was not encrypted, so replace it if others can read this network"
    return advice
