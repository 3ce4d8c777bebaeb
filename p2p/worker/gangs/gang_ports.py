"""Reserves the ports at which the members of a gang reach rank 0.

The leader assigns the port before any member runs, so each node reports in advance which ports it holds. An unchecked
port might belong to another program, and the gang would then fail on every attempt.

A port is unbound from the start of a gang's process until that process listens. Another node on the same machine could
reserve it meanwhile, so a node also holds an abstract socket that is named after the port, until the gang has ended.
"""

from __future__ import annotations

import errno
import random
import socket
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager

# Just below the ephemeral range, and above the ports that services (including a restarting node) usually use.
PORTS: Sequence[int] = range(32_000, 32_768)
AT_ONCE = 4  # ports offered; further gangs in the same claim get an unchecked port
TRIES = 100


class GangPorts:
    """Sockets that are bound but not listening, so that no other program can take their ports."""

    def __init__(self) -> None:
        self._held: dict[int, socket.socket] = {}
        self._claims: dict[int, socket.socket] = {}
        self._promised: frozenset[int] = frozenset()

    @property
    def free(self) -> tuple[int, ...]:
        """The port of a gang whose files are being prepared is still held, but no other gang may get it."""
        return tuple(port for port in self._held if port not in self._promised)

    def refill(self, promised: Collection[int]) -> None:
        """Reserves new ports, except for `promised`: those of gangs that have started but may not be listening yet."""
        self._promised = frozenset(promised)
        if len(self._claims) > len(self._held):
            for port in self._claims.keys() - self._held.keys() - self._promised:
                self._claims.pop(port).close()
        if len(self.free) >= AT_ONCE:
            return
        for port in random.sample(PORTS, min(TRIES, len(PORTS))):
            if len(self.free) >= AT_ONCE:
                return
            if port in promised or port in self._held or (claim := _claimed(port)) is None:
                continue
            if (found := _bound(port)) is None:
                claim.close()
            else:
                self._held[port], self._claims[port] = found, claim

    def give(self, port: int) -> None:
        """Frees the port for a process that is about to start."""
        held = self._held.pop(port, None)
        if held is not None:
            held.close()

    def close(self) -> None:
        for port in list(self._held):
            self.give(port)
        while self._claims:
            self._claims.popitem()[1].close()


@contextmanager
def one_port(host: str) -> Iterator[socket.socket]:
    """A socket on a port that no gang has, at a loopback address or ("") at all addresses. Raises OSError."""
    for port in random.sample(PORTS, min(TRIES, len(PORTS))):
        if (claim := _claimed(port)) is not None:
            with claim:
                if (bound := _bound(port, host)) is not None:
                    with bound:
                        yield bound
                    return
    raise OSError(f"no port from {PORTS[0]} to {PORTS[-1]} is free")


def _claimed(port: int) -> socket.socket | None:
    """None if a node has claimed the port already. Without abstract sockets (macOS), every claim succeeds."""
    claim = socket.socket(socket.AF_UNIX)
    try:
        claim.bind(f"\0p2p-gang-port-{port}")
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            claim.close()
            return None
    return claim


def _bound(port: int, host: str = "") -> socket.socket | None:
    """A socket bound to `host` or to all addresses (dual-stack if possible), or None if the port is in use."""
    dual_stack = not host and socket.has_dualstack_ipv6()
    bound = socket.socket(socket.AF_INET6 if dual_stack or ":" in host else socket.AF_INET)
    try:
        if dual_stack:
            bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        bound.bind((host, port))
    except OSError:
        bound.close()
        return None
    return bound
