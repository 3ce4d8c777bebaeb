"""Finds the TCP ports on which the processes of a job listen."""

from __future__ import annotations

import os
import sys
from asyncio import StreamWriter
from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path
from typing import NamedTuple

from p2p.runner.linux import processes

_SOCKET, _LISTEN = "socket:[", "0A"


class Port(NamedTuple):
    """A listening port. `hosts` are alternative local addresses at which it can be reached."""

    port: int
    hosts: tuple[str, ...]
    pid: int
    command: str


@dataclass(slots=True)
class Connection:
    """A connection to a job's port. `received` counts the bytes received for it."""

    writer: StreamWriter
    received: int = 0


def listening(pids: Collection[int]) -> list[Port]:
    """Reads the file descriptors of these processes only. Does not see other network namespaces. Blocks."""
    sockets = {pid: inodes for pid in pids if (inodes := _socket_inodes(pid))}
    found = {}
    for inode, address, port in _listeners() if sockets else ():
        for pid in (pid for pid, inodes in sockets.items() if inode in inodes):
            found[port, pid] = Port(port, _hosts(address), pid, processes.name_of(pid))
            break  # the workers of a forking server share one socket
    return [found[key] for key in sorted(found)]


def _socket_inodes(pid: int) -> set[str]:
    found = set()
    with suppress(OSError), os.scandir(f"/proc/{pid}/fd") as descriptors:  # the process may have exited
        for descriptor in descriptors:
            with suppress(OSError):  # or have closed it
                target = os.readlink(descriptor.path)  # noqa: PTH115 - it is not a path
                if target.startswith(_SOCKET):
                    found.add(target[len(_SOCKET) : -1])
    return found


def _listeners() -> Iterator[tuple[str, IPv4Address | IPv6Address, int]]:
    """The inode, address and port of each listening socket (man 5 proc_net)."""
    for table in ("tcp", "tcp6"):
        with suppress(FileNotFoundError), Path("/proc/net", table).open(encoding="ascii") as lines:  # without IPv6
            for fields in (line.split() for line in lines if f" {_LISTEN} " in line):
                if fields[3] == _LISTEN:
                    host, port = fields[1].split(":")
                    words = (int(host[at : at + 8], 16).to_bytes(4, sys.byteorder) for at in range(0, len(host), 8))
                    yield fields[9], ip_address(b"".join(words)), int(port, 16)


def _hosts(address: IPv4Address | IPv6Address) -> tuple[str, ...]:
    """An IPv6 wildcard usually accepts IPv4 too, and the machine may have only IPv4."""
    return ("127.0.0.1", "::1") if address.is_unspecified else (str(address),)
