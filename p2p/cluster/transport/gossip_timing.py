"""Measures how much of a gossip exchange was spent in the network.

A busy node must not seem far. Its kernel acknowledges packets however late the process reads them, so TCP's own
estimate limits the measured time. Where the kernel has no estimate, the whole time counts.
"""

from __future__ import annotations

import socket
import struct
import time
from typing import Any, NamedTuple

import aiohttp
from aiohttp.connector import Connection

LATE_ACK_SECONDS = 0.15  # the most that a busy peer's delayed acknowledgements add to TCP's upper estimate
_TCP_INFO = struct.Struct("68xII")  # Linux's tcpi_rtt and tcpi_rttvar, in microseconds


class GossipTiming(NamedTuple):
    round_trip_seconds: float
    delay_seconds: float  # an upper estimate


class TimedResponse(aiohttp.ClientResponse):
    """Its `timing` leaves out the handshakes of a new connection."""

    timing: GossipTiming

    async def start(self, connection: Connection) -> aiohttp.ClientResponse:
        tcp = connection.transport.get_extra_info("socket") if connection.transport else None
        began = time.monotonic()
        response = await super().start(connection)
        self.timing = _network_part(time.monotonic() - began, tcp)
        return response


def _network_part(seconds: float, tcp: Any) -> GossipTiming:
    try:
        mean_us, deviation_us = _TCP_INFO.unpack(tcp.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size))
    except (AttributeError, OSError, ValueError, struct.error):  # another system, or a closed connection
        return GossipTiming(seconds, seconds)
    if not mean_us:
        return GossipTiming(seconds, seconds)
    delay_seconds = min(seconds, (mean_us + 4 * deviation_us) / 1e6)
    if delay_seconds > LATE_ACK_SECONDS:  # the mean of a connection that is seldom used would take a minute to follow
        return GossipTiming(delay_seconds, delay_seconds)
    return GossipTiming(min(seconds, mean_us / 1e6), delay_seconds)
