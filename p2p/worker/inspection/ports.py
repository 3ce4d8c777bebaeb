"""The TCP ports on which the processes of a job listen, as the kernel tells them."""

from __future__ import annotations

from asyncio import StreamWriter
from collections.abc import Collection
from dataclasses import dataclass
from ipaddress import ip_address
from typing import NamedTuple

import psutil

from p2p.runner import processes


class Port(NamedTuple):
    """A port, and the process that listens there. `hosts`: where it can be reached on this machine; one will do."""

    port: int
    hosts: tuple[str, ...]
    pid: int
    command: str


@dataclass(slots=True)
class Connection:
    """To a port of a job. `received`: how many bytes have come for it."""

    writer: StreamWriter
    received: int = 0


def listening(pids: Collection[int]) -> list[Port]:
    """The ports of these processes. Those in another network, as of a container, are not seen. Blocks."""
    found = {}
    for one in psutil.net_connections("tcp"):
        if one.status == psutil.CONN_LISTEN and one.pid is not None and one.pid in pids and one.laddr:
            address, port = one.laddr
            found[port, one.pid] = Port(port, _hosts(address), one.pid, processes.name_of(one.pid))
    return [found[key] for key in sorted(found)]


def _hosts(address: str) -> tuple[str, ...]:
    """One that listens everywhere by IPv6 usually listens by IPv4 too, and the machine may have only that."""
    return ("127.0.0.1", "::1") if ip_address(address.partition("%")[0]).is_unspecified else (address,)
