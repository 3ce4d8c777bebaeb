"""Finds the sockets and pipes of a job whose other end may be outside the job. Blocks.

A channel has the name that ``/proc/PID/fd`` shows, such as ``socket:[4026]``.
"""

from __future__ import annotations

import os
import re
import socket
import stat
import struct
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from p2p.worker.inspection.ports import descriptors, socket_table

# The kernel and the GPU's driver write to these, on behalf of the job itself.
_LOCAL = re.compile(r"anon_inode:(?!inotify|\[eventpoll)|/dev/(nvidia|infiniband)")
_CONNECTED = "03"  # in /proc/net/unix
_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY, _REQUEST, _SHOW_PEER, _PEER, _ANY = 4, 20, 1, 4, 2, 0xFFFFFFFF


def leading_outside(channels: Collection[str], pids: Collection[int]) -> dict[str, bool]:
    """Those of the `channels` that do not end in one of these processes. The value says whether the peer has a port
    that the kernel assigned, as the ranks of a collective do and servers do not."""
    held = [pair for pid in pids for pair in descriptors(pid).items()]
    names = {name for _, name in held}
    inside = _inner_pipes([(path, name) for path, name in held if name in channels and name.startswith("pipe:")])
    inside |= {name for name in channels if name.startswith("socket:") or _LOCAL.match(name)}
    outside = {name: False for name in channels if name not in inside}  # and the sockets that are found below
    connections = {name: ports for name, ports in _connections().items() if name in names}
    first_assigned = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    for name, (port, peer_port) in connections.items():
        if name in channels and (peer_port, port) not in connections.values():
            outside[name] = peer_port >= first_assigned
    for fields in socket_table("unix"):
        name = f"socket:[{fields[6]}]"
        if name in channels and fields[5] == _CONNECTED and f"socket:[{_unix_peer(int(fields[6]))}]" not in names:
            outside[name] = False
    return outside


def open_to_clients(channels: Collection[str]) -> frozenset[str]:
    """Those of the `channels` that listen on a port, or receive datagrams from any sender."""
    unconnected = (fields for fields in socket_table("tcp", "tcp6", "udp", "udp6") if fields[2].endswith(":0000"))
    return frozenset(f"socket:[{fields[9]}]" for fields in unconnected).intersection(channels)


def _inner_pipes(ends: list[tuple[str, str]]) -> set[str]:
    """The pipes that are open both for reading and for writing. `ends` are descriptors' paths and names."""
    read, written = set[str](), set[str]()
    for path, name in ends:
        with suppress(OSError):
            (written if os.lstat(path).st_mode & stat.S_IWUSR else read).add(name)
    return read & written


def _connections() -> dict[str, tuple[int, int]]:
    """The local port and the peer's port of each socket that has a peer."""
    found = {}
    for fields in socket_table("tcp", "tcp6", "udp", "udp6"):
        port, peer_port = (int(address.partition(":")[2], 16) for address in fields[1:3])
        if peer_port:
            found[f"socket:[{fields[9]}]"] = port, peer_port
    return found


def _unix_peer(inode: int) -> int | None:
    """The inode of a Unix socket's peer, if the kernel reveals it (man 7 sock_diag)."""
    request = struct.pack("=BBH5I", socket.AF_UNIX, 0, 0, _ANY, inode, _SHOW_PEER, _ANY, _ANY)
    header = struct.pack("=IHHII", 16 + len(request), _SOCK_DIAG_BY_FAMILY, _REQUEST, 0, 0)
    with suppress(OSError, struct.error), socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_SOCK_DIAG) as link:
        link.send(header + request)
        kind, attribute, peer = struct.unpack_from("=4xH28xHI", link.recv(4_096))
        if (kind, attribute) == (_SOCK_DIAG_BY_FAMILY, _PEER):
            return int(peer)
    return None
