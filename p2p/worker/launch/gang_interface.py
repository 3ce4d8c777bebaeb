"""Finds the network interface on which this host reaches the other members of a gang.

By default Gloo listens on the address of the host name, which is 127.0.1.1 on Debian and Ubuntu, and NCCL may choose an
interface that leads to no other host. Interface names differ between hosts, so each node decides.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Iterable
from ipaddress import ip_address
from pathlib import Path

import psutil

from p2p.worker.attempt.job_spec import Gang

NCCL_FILES = ("~/.nccl.conf", "/etc/nccl.conf")  # the environment would override a choice made in these
_LOCAL_BRIDGES = ("docker", "br-", "virbr", "podman", "cni", "lxdbr")
_NCCL_CHOICE = re.compile(rb"^\s*NCCL_SOCKET_IFNAME\s*=", re.MULTILINE)


def variables(gang: Gang) -> dict[str, str]:
    """Return the variables that name the interface to Gloo and NCCL, or none if no member has a route. Blocks."""
    name = interface_towards(gang["addresses"])
    if name is None:
        return {}
    # Without "=", NCCL takes the name for a prefix, so eth1 would also select eth10.
    return {"GLOO_SOCKET_IFNAME": name} | ({} if _nccl_is_configured() else {"NCCL_SOCKET_IFNAME": f"={name}"})


def interface_towards(hosts: Iterable[str]) -> str | None:
    """Return the interface that leads to the first of these hosts that is not reached by loopback. Return the loopback
    interface only if it leads to all of them."""
    sources = []
    for host in hosts:
        sources.append(source := _source_address(host))
        if source is not None and not ip_address(source).is_loopback:
            return _interface_with(source)
    return None if None in sources else "lo"


def own_host(peers: Iterable[str]) -> str:
    """Return the address at which its neighbours reach a node that advertises none: the one from which it reaches its
    peers (HOST:PORT), or its first IPv4 address if their names cannot be resolved yet. Blocks."""
    sources = [source for peer in peers if (source := _source_address(peer.rpartition(":")[0].strip("[]")))]
    if not sources:
        sources = [a.address for found in psutil.net_if_addrs().values() for a in found if a.family == socket.AF_INET]
    return next((source for source in sources if not ip_address(source).is_loopback), "")


def own_addresses() -> list[str]:
    """Return the addresses at which other machines might reach this one. Blocks.

    IPv4 comes first, and the bridges of containers last, because only the first few addresses are tried.
    """
    found = [
        (address.family == socket.AF_INET6, name.startswith(_LOCAL_BRIDGES), ip_address(address.address))
        for name, own in psutil.net_if_addrs().items()
        for address in own
        if address.family in (socket.AF_INET, socket.AF_INET6)
    ]
    found.sort(key=lambda candidate: (candidate[1], candidate[0]))
    return [str(address) for *_, address in found if not address.is_loopback and not address.is_link_local]


def _source_address(host: str) -> str | None:
    """Ask the kernel which local address it would use for `host`. Connecting a UDP socket sends no packet."""
    try:
        routes = socket.getaddrinfo(host, 1, type=socket.SOCK_DGRAM)
    except (OSError, UnicodeError):
        return None
    for family, kind, _, _, address in routes:
        try:
            with socket.socket(family, kind) as probe:
                probe.connect(address)
                return str(probe.getsockname()[0])
        except OSError:
            continue
    return None


def _interface_with(address: str) -> str | None:
    interfaces = psutil.net_if_addrs().items()
    return next((name for name, own in interfaces if any(assigned.address == address for assigned in own)), None)


def _nccl_is_configured() -> bool:
    for name in NCCL_FILES:
        try:
            if _NCCL_CHOICE.search(Path(name).expanduser().read_bytes()):
                return True
        except (OSError, RuntimeError):  # RuntimeError: the user has no home
            continue
    return False
