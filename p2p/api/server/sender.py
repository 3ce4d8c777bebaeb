"""Where the connection of a request comes from."""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence

from aiohttp import web

Network = ipaddress.IPv4Network | ipaddress.IPv6Network
_LOOPBACK = (ipaddress.ip_network("127.0.0.0/8"), ipaddress.ip_network("::1"))


def is_in(request: web.Request, networks: Sequence[Network]) -> bool:
    if not (peer := request.get_extra_info("peername")):
        return False
    address = ipaddress.ip_address(peer[0].partition("%")[0])
    address = getattr(address, "ipv4_mapped", None) or address
    return any(address in network for network in networks)


def is_loopback(request: web.Request) -> bool:
    return is_in(request, _LOOPBACK)


def is_this_machine(request: web.Request) -> bool:
    """Also true for a client that has connected to one of its machine's other addresses."""
    peer, own = request.get_extra_info("peername"), request.get_extra_info("sockname")
    return is_loopback(request) or bool(peer and own and peer[0] == own[0])
