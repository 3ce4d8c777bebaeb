"""Authorizes every request before its handler runs.

With a token, every request except ``/health`` and the dashboard's files needs it. GETs from loopback are exempt, so
local users can read the queue and logs, but not peer endpoints or job files, which hold data and weights.

Without a token, a node listens on loopback only, and accepts writes only from its own user or root. It identifies the
user by the owner of the connecting socket, like PostgreSQL's ``peer`` method.

A request with proxy headers always needs the token, because a local reverse proxy forwards remote requests. A foreign
Host (DNS rebinding), Origin or Sec-Fetch-Site is rejected: both attacks have run commands on similar systems.
"""

from __future__ import annotations

import asyncio
import ipaddress
import os
import re
import socket
import weakref
from typing import Any
from urllib.parse import urlsplit

from aiohttp import web

from config import submitter
from coordination.access.callers import Caller, Role, Via
from p2p.access.cluster_token import ClusterToken
from p2p.api.server import caller_header
from p2p.api.server.errors import Problem
from p2p.api.server.socket_owner import socket_owner

OPEN_PATHS = frozenset({"/health", "/dashboard"})
OPEN_FILES = "/dashboard/"  # static files, which hold no secret
PEER_PATHS = "/peer/"
PRIVATE = re.compile(r"/peer/.*|/ports/.*|/trees(/.*)?|/jobs/.+/files(/.*)?", re.DOTALL)
SAFE_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})
# Headers that proxies add (RFC 7239). With one of these, a loopback connection says nothing about the real client.
PROXY_HEADERS, PROXY_HEADER_PREFIX = frozenset({"forwarded", "via", "x-real-ip"}), "x-forwarded-"


def is_private(path: str) -> bool:
    """Whether even a local GET needs the token, or must come from the node's own user."""
    return PRIVATE.fullmatch(path) is not None


class Gate:
    """The access rules of one node. `names` are the host names that it accepts, in addition to IP addresses."""

    def __init__(self, token: ClusterToken, names: set[str], *, tls: bool = False) -> None:
        self._tls = tls
        self._token = token
        self._names = {name.lower() for name in names} | {"localhost"}
        self._owners: weakref.WeakKeyDictionary[Any, int | None] = weakref.WeakKeyDictionary()

    async def check(self, request: web.Request) -> Caller:
        """Returns who makes the request. Raises Problem (400, 401 or 403) if the request is not allowed."""
        self._check_host(request)
        self._check_origin(request)
        if request.path in OPEN_PATHS or request.path.startswith(OPEN_FILES):
            return Caller(None, Role.VIEWER, "anonymous")
        # Peer endpoints are closed to local users, and a node with the wrong token must be rejected even on the same
        # machine.
        if self._tls and request.path.startswith(PEER_PATHS):
            self._check_certificate(request)
        reading = request.method in SAFE_METHODS and not is_private(request.path)
        if self._token.current is not None:
            if reading and self._from_loopback(request) and not _came_through_proxy(request):
                return Caller(None, Role.VIEWER, "anonymous", request.remote or "")
            self._check_token(request)
            return _unrestricted(request, "cluster")
        if _came_through_proxy(request):
            raise Problem(
                401,
                "this request came through a proxy, and without a token a node serves only local users; "
                "start it with --auth-token-file",
                field="Authorization",
                headers={"WWW-Authenticate": "Bearer"},
            )
        if not reading:
            await self._check_owner(request)
        return _unrestricted(request, "local")

    def _check_host(self, request: web.Request) -> None:
        hosts = request.headers.getall("Host", [])
        if len(hosts) != 1 or not self._is_ours(hosts[0]):
            raise Problem(403, "this node does not accept that host name; use its address", field="Host")

    def _is_ours(self, host: str) -> bool:
        try:
            name = urlsplit(f"//{host}").hostname or ""
        except ValueError:
            return False
        if name.lower() in self._names:
            return True
        try:
            ipaddress.ip_address(name)
        except ValueError:
            return False
        return True  # an address cannot be rebound by DNS

    def _check_origin(self, request: web.Request) -> None:
        origin = request.headers.get("Origin")
        if origin is not None and _authority(origin) != request.headers["Host"]:
            raise Problem(403, "requests from pages of other sites are refused", field="Origin")
        site = request.headers.get("Sec-Fetch-Site")
        if site not in (None, "same-origin", "none") and not _follows_a_link(request):
            raise Problem(403, "requests from pages of other sites are refused", field="Sec-Fetch-Site")

    @staticmethod
    def _from_loopback(request: web.Request) -> bool:
        peer = request.transport.get_extra_info("peername") if request.transport else None
        if not peer:
            return False
        address = ipaddress.ip_address(str(peer[0]).partition("%")[0])
        mapped = getattr(address, "ipv4_mapped", None)
        return bool((mapped or address).is_loopback)

    def _check_token(self, request: web.Request) -> None:
        scheme, _, given = request.headers.get("Authorization", "").partition(" ")
        if scheme.lower() != "bearer" or not self._token.accepts(given.strip()):
            raise Problem(
                401,
                "this needs the cluster's token: Authorization: Bearer …",
                field="Authorization",
                headers={"WWW-Authenticate": "Bearer"},
            )

    @staticmethod
    def _check_certificate(request: web.Request) -> None:
        """Rejects a client without a certificate. The handshake has already verified any certificate against the CA."""
        if not (request.transport and request.transport.get_extra_info("peercert")):
            raise Problem(403, "this is for nodes: it needs a certificate of the cluster's CA", field="(connection)")

    async def _check_owner(self, request: web.Request) -> None:
        connection = request.transport
        if connection is None:
            raise Problem(401, "the connection is gone")
        if connection not in self._owners:
            ends = (connection.get_extra_info("peername"), connection.get_extra_info("sockname"))
            self._owners[connection] = await asyncio.to_thread(socket_owner, *ends)
        if self._owners[connection] not in (os.getuid(), 0):
            raise Problem(
                401,
                f"without a token, writes are accepted only from the node's own user (uid {os.getuid()}) "
                "or root; start the node with --auth-token-file to write as another user",
                field="Authorization",
                headers={"WWW-Authenticate": "Bearer"},
            )


def _unrestricted(request: web.Request, via: Via) -> Caller:
    """The caller of a request that may do anything: the one that a node forwards it for, or else an admin."""
    if (forwarded := request.headers.get(caller_header.HEADER)) is not None:
        return caller_header.decode(forwarded)
    return Caller(submitter.name_in(request.headers.get(submitter.HEADER)), Role.ADMIN, via, request.remote or "")


def _came_through_proxy(request: web.Request) -> bool:
    names = [name.lower() for name in request.headers]
    return any(name in PROXY_HEADERS or name.startswith(PROXY_HEADER_PREFIX) for name in names)


def _follows_a_link(request: web.Request) -> bool:
    """Whether a user followed a link to the dashboard, for example from another node's. This is safe, because the page
    is static, cannot be framed, and changes nothing without user input."""
    how = (request.headers.get("Sec-Fetch-Mode"), request.headers.get("Sec-Fetch-Dest"))
    return request.method == "GET" and request.path == "/dashboard" and how == ("navigate", "document")


def _authority(origin: str) -> str:
    """Host and port of an Origin; empty, which matches no Host, if it is invalid."""
    try:
        return urlsplit(origin).netloc
    except ValueError:
        return ""


def host_names(advertise: str | None) -> set[str]:
    """The names by which this node is reached."""
    names = {socket.gethostname()}
    if advertise and advertise != "none":
        names.add(urlsplit(f"//{advertise}").hostname or "")
    return names - {""}
