"""Ports where the members of a gang can reach its first member: known to be free, and kept free until its process
starts.

The leader tells all members of a gang one port before any of them runs. So each node that may run the first member
reports beforehand which ports it holds. A port that was only computed might belong to another program; then the whole
gang would fail, again and again.
"""

from __future__ import annotations

import random
import socket
from collections.abc import Collection, Sequence

# Right below those that kernels hand out to outgoing connections, and above what people choose for their services: a
# node that is down must find its own port free when it starts again.
PORTS: Sequence[int] = range(32_000, 32_768)
AT_ONCE = 4  # gangs whose first member one claim may bring here; a further gang gets an unchecked port
TRIES = 100


class GangPorts:
    """Sockets that are bound but not listening, so that no other program can take their ports."""

    def __init__(self) -> None:
        self._held: dict[int, socket.socket] = {}

    @property
    def free(self) -> tuple[int, ...]:
        return tuple(self._held)

    def refill(self, promised: Collection[int]) -> None:
        """Takes new ports, but none of `promised`: those of gangs that have started here and may not listen yet."""
        if len(self._held) >= AT_ONCE:  # as nearly always: no ports need be drawn
            return
        for port in random.sample(PORTS, min(TRIES, len(PORTS))):
            if len(self._held) >= AT_ONCE:
                return
            if port not in promised and port not in self._held and (found := _bound(port)) is not None:
                self._held[port] = found

    def give(self, port: int) -> None:
        """Frees the port for a process that is about to start."""
        held = self._held.pop(port, None)
        if held is not None:
            held.close()

    def close(self) -> None:
        for port in self.free:
            self.give(port)


def _bound(port: int) -> socket.socket | None:
    """A socket on every address of this machine, of both families where there are two; None if the port is taken."""
    dual_stack = socket.has_dualstack_ipv6()
    bound = socket.socket(socket.AF_INET6 if dual_stack else socket.AF_INET)
    try:
        if dual_stack:
            bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        bound.bind(("", port))
    except OSError:
        bound.close()
        return None
    return bound
