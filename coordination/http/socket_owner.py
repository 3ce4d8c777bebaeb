"""Finds the account that owns the other end of a local TCP connection, on Linux.

It queries the kernel for that one socket (sock_diag(7)). Where that fails, as in some sandboxes, it reads the table of
all sockets, which takes 30 ms after a few thousand connections.
"""

from __future__ import annotations

import ipaddress
import socket
import struct
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

_LISTENING = 10
_NETLINK_SOCK_DIAG = 4
_SOCK_DIAG_BY_FAMILY = 20
_REQUEST = 1
_ANY_COOKIE = b"\xff" * 8
_ANSWER_SECONDS = 1.0


class _Socket(NamedTuple):
    state: int
    uid: int
    inode: int

    @property
    def owner(self) -> int | None:
        """The uid, for a connection that a process holds, even one that has finished sending. The kernel reports an
        orphaned socket as root's, which would let any user write by closing the connection early."""
        return self.uid if self.state != _LISTENING and self.inode else None


def socket_owner(peer: Any, ours: Any) -> int | None:
    """Returns the uid that owns the local socket `peer` connected to `ours`, or None if unknown."""
    if not peer or not ours:
        return None
    found = ask_kernel(peer, ours) or read_proc_net(peer, ours)
    return found.owner if found else None


def listener_owner(address: Any) -> int | None:
    """Returns the uid that owns the socket that accepts connections to a local `address`, or None if unknown."""
    anyone = ("0.0.0.0" if _plain(address).version == 4 else "::", 0)  # noqa: S104 - nothing listens here
    found = ask_kernel(address, anyone) or _listener_in_proc_net(address)
    return found.uid if found and found.state == _LISTENING else None


def ask_kernel(peer: Any, ours: Any) -> _Socket | None:
    """Looks the socket up with sock_diag (linux/inet_diag.h), which responds immediately. Without such a connection,
    the result is the socket that listens on `peer`. Returns None if that fails."""
    if sys.platform != "linux":
        return None
    ends = [_plain(end) for end in (peer, ours)]
    family = socket.AF_INET if ends[0].version == 4 else socket.AF_INET6
    addresses = b"".join(end.packed.ljust(16, b"\0") for end in ends)
    wanted = struct.pack("!HH", peer[1], ours[1]) + addresses + struct.pack("=I", 0) + _ANY_COOKIE
    request = struct.pack("=BBBBI", family, socket.IPPROTO_TCP, 0, 0, 0xFFFFFFFF) + wanted
    head = struct.pack("=IHHII", 16 + len(request), _SOCK_DIAG_BY_FAMILY, _REQUEST, 0, 0)
    try:
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_SOCK_DIAG) as kernel:
            kernel.settimeout(_ANSWER_SECONDS)
            kernel.send(head + request)
            answer = kernel.recv(4096)
    except OSError:
        return None
    if struct.unpack_from("=H", answer, 4)[0] != _SOCK_DIAG_BY_FAMILY:
        return None
    return _Socket(answer[17], *struct.unpack_from("=II", answer, 80))


def read_proc_net(peer: Any, ours: Any) -> _Socket | None:
    """The socket, from the tables in ``/proc/net``; None if it is not there."""
    wanted = {(_proc_address(peer, width), _proc_address(ours, width)) for width in (1, 4)}
    found = [entry for local, remote, entry in _proc_net() if (local, remote) in wanted]
    return max(found, key=lambda entry: entry.owner is not None, default=None)


def _listener_in_proc_net(address: Any) -> _Socket | None:
    """Like the kernel, this prefers a socket that is bound to the address to one that listens on all addresses."""
    listeners = {local: entry for local, _, entry in _proc_net() if entry.state == _LISTENING}
    widths = (1, 4) if _plain(address).version == 4 else (4,)
    exact = [_proc_address(address, width) for width in widths]
    wildcards = [f"{'0' * 8 * width}:{address[1]:04X}" for width in widths]
    return next((listeners[local] for local in (*exact, *wildcards) if local in listeners), None)


def _proc_net() -> Iterator[tuple[str, str, _Socket]]:
    """Every TCP socket, after its local and its remote address."""
    for table in ("/proc/net/tcp", "/proc/net/tcp6"):
        try:
            lines = Path(table).read_text(encoding="ascii").splitlines()[1:]
        except OSError:
            continue
        for columns in map(str.split, lines):
            yield columns[1], columns[2], _Socket(int(columns[3], 16), int(columns[7]), int(columns[9]))


def _plain(end: Any) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    """Returns the IP address of a socket address, with IPv4-mapped addresses converted to IPv4."""
    address = ipaddress.ip_address(str(end[0]).partition("%")[0])
    return getattr(address, "ipv4_mapped", None) or address


def _proc_address(end: Any, words: int) -> str | None:
    """An address as ``/proc/net/tcp`` (1 word) or ``tcp6`` (4) writes it: host-order words in hexadecimal."""
    plain = _plain(end)
    if words == 1:
        if plain.version != 4:
            return None
        packed = plain.packed
    else:
        packed = plain.packed if plain.version == 6 else ipaddress.ip_address(f"::ffff:{plain}").packed
    text = "".join(f"{word:08X}" for word in struct.unpack(f"={words}I", packed))
    return f"{text}:{end[1]:04X}"
