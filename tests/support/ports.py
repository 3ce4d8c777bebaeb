"""Ports for the servers that tests start, and addresses at which nothing listens.

A port that was free when it was probed can be taken by another worker before the server binds it, or while a node
restarts. Each process therefore owns whole blocks of ports. It claims a block by binding an abstract socket that is
named after it, which is atomic across workers and checkouts, and which the kernel releases when the process exits.
"""

from __future__ import annotations

import atexit
import socket
import threading
from collections.abc import Iterator

# Below the ports of gangs and the ephemeral range, so that no outgoing connection takes one.
PORTS = range(11_000, 32_000)
BLOCK = 50


def _owned() -> Iterator[int]:
    for first in PORTS[::BLOCK]:
        claim = socket.socket(socket.AF_UNIX)
        try:
            claim.bind(f"\0p2p-tests-ports-{first}")
        except OSError:
            claim.close()
            continue
        atexit.register(claim.close)
        yield from range(first, first + BLOCK)


_ports, _lock = _owned(), threading.Lock()


def free_port() -> int:
    """A port that no other test has been or will be given while this process lives."""
    with _lock:
        for port in _ports:
            if _is_unused(port):
                return port
    raise RuntimeError(f"all ports in {PORTS} are taken")


def _is_unused(port: int) -> bool:
    """Whether no program outside the tests, and no leftover of an earlier run, has the port."""
    with socket.socket() as probe:
        try:
            probe.bind(("", port))
        except OSError:
            return False
    return True
