"""Finds the TCP ports on which the processes of a job listen."""

from __future__ import annotations

import os
import sys
from asyncio import StreamWriter
from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address, ip_address
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from p2p.runner.linux import processes

_LISTEN = "0A"


class Port(NamedTuple):
    """A listening port. `hosts` are alternative local addresses at which it can be reached."""

    port: int
    hosts: tuple[str, ...]
    pid: int
    command: str


@dataclass(slots=True)
class PortConnection:
    """A connection to a job's port. `received` counts the bytes received for it."""

    writer: StreamWriter
    job: str
    received: int = 0


def listening(pids: Collection[int]) -> list[Port]:
    """Reads the file descriptors of these processes only. Does not see other network namespaces. Blocks."""
    # The workers of a forking server share one socket, which counts as the first one's.
    holders = {name: pid for pid in reversed(list(pids)) for name in descriptors(pid).values()}
    found: dict[tuple[int, int], Port] = {}
    for fields in socket_table("tcp", "tcp6") if any(name.startswith("socket:") for name in holders) else ():
        if fields[3] == _LISTEN and (pid := holders.get(f"socket:[{fields[9]}]")):
            host, _, digits = fields[1].partition(":")
            words = (int(host[at : at + 8], 16).to_bytes(4, sys.byteorder) for at in range(0, len(host), 8))
            port, hosts = int(digits, 16), _hosts(ip_address(b"".join(words)))
            earlier = found[port, pid].hosts if (port, pid) in found else ()
            found[port, pid] = Port(port, tuple(dict.fromkeys((*earlier, *hosts))), pid, processes.name_of(pid))
    return [found[key] for key in sorted(found)]


def descriptors(pid: int) -> dict[str, str]:
    """What each descriptor of a process refers to, by its path in /proc. Blocks."""
    found = {}
    with suppress(OSError), os.scandir(f"/proc/{pid}/fd") as entries:  # the process may have exited
        for entry in entries:
            with suppress(OSError):  # or have closed it
                found[entry.path] = os.readlink(entry.path)  # noqa: PTH115 - it is not a path
    return found


def socket_table(*protocols: str) -> Iterator[list[str]]:
    """The fields of each socket of these protocols (man 5 proc_net). Blocks."""
    for protocol in protocols:
        with suppress(FileNotFoundError), Path("/proc/net", protocol).open("rb") as lines:  # without IPv6
            rows = (line.decode(errors="replace").split() for line in islice(lines, 1, None))
            yield from (fields for fields in rows if len(fields) > 6)  # the name of a Unix socket may span lines


def _hosts(address: IPv4Address | IPv6Address) -> tuple[str, ...]:
    """An IPv6 wildcard usually accepts IPv4 too, and the machine may have only IPv4."""
    address = getattr(address, "ipv4_mapped", None) or address
    return ("127.0.0.1", "::1") if address.is_unspecified else (str(address),)
