"""Keeps a client's connections on loopback within its user's account, because all accounts share those ports.

Root counts as the user, since it can read the user's files anyway. Only Linux can tell the accounts apart.
"""

from __future__ import annotations

import ipaddress
import os
import sys
from http.client import HTTPConnection
from typing import Any, Protocol

from coordination.errors import Refused
from coordination.http.socket_owner import listener_owner, socket_owner


class Connected(Protocol):
    """A socket, or asyncio's view of one."""

    def getpeername(self) -> Any: ...

    def getsockname(self) -> Any: ...


class ForeignPort(Refused):
    """Another account listens on the port that the client tries by default. Nothing was sent."""


def check_server(connection: HTTPConnection, url: str) -> None:
    """Closes a new connection to `url` and raises ForeignPort if another account has its other end. Raises OSError.

    A connection has no owner until it is accepted, and the server may close its listener just then. A port without a
    local socket is redirected by the firewall, which only root can arrange."""
    theirs, ours = connection.sock.getpeername(), connection.sock.getsockname()
    if sys.platform != "linux" or not ipaddress.ip_address(theirs[0]).is_loopback:
        return
    if (uid := socket_owner(theirs, ours)) is None and (uid := listener_owner(theirs)) is None:
        uid = socket_owner(theirs, ours)
    if uid is not None and not _is_own(uid):
        connection.close()
        raise ForeignPort(
            421,
            f"port {theirs[1]} of this machine belongs to another account ({_name(uid)}), so nothing was sent; if that "
            f"is your cluster's node, name it with P2P_URL={url} or run `p2pctl login`",
        )


def why_not_served(accepted: Connected) -> str:
    """Why a forwarded port must close this connection, or "" if it comes from the user or root."""
    if sys.platform != "linux":
        return ""
    try:
        uid = socket_owner(accepted.getpeername(), accepted.getsockname())
    except OSError:  # it was reset
        uid = None
    if uid is None:
        return "closed a connection whose account is unknown, because no local program holds it open"
    return "" if _is_own(uid) else f"closed a connection from another account ({_name(uid)})"


def _is_own(uid: int) -> bool:
    return uid in (0, os.geteuid())


def _name(uid: int) -> str:
    import pwd  # Windows has none

    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return f"uid {uid}"
