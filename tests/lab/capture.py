"""A packet capture on the lab's own switch."""

from __future__ import annotations

import contextlib
import socket
import struct
from collections import defaultdict
from typing import NamedTuple

from tests.lab.network import Switch

_ALL_PROTOCOLS, _IPV4 = 0x0003, 0x0800
_SO_RCVBUFFORCE, _SOL_PACKET, _PACKET_STATISTICS, _PACKET_IGNORE_OUTGOING = 33, 263, 6, 23
_BUFFER_BYTES = 1_000_000_000  # the kernel keeps the packets until they are read


class Flow(NamedTuple):
    """One direction of a TCP connection."""

    source: str
    source_port: int
    target: str
    target_port: int


class Capture:
    """Records every packet that a machine sends, from its creation until `close`."""

    def __init__(self, switch: Switch) -> None:
        self._socket = switch.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(_ALL_PROTOCOLS))
        self._socket.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER_BYTES)
        self._socket.setsockopt(_SOL_PACKET, _PACKET_IGNORE_OUTGOING, 1)  # the switch's copy for the receiver
        self._socket.setblocking(False)

    def close(self) -> None:
        self._socket.close()

    def read(self) -> dict[Flow | None, bytearray]:
        """The new data of each flow, joined so that a search finds text across packets. None has all but TCP."""
        flows: dict[Flow | None, bytearray] = defaultdict(bytearray)
        with contextlib.suppress(BlockingIOError):
            while True:
                packet, (_, protocol, *_) = self._socket.recvfrom(1 << 17)
                is_tcp = protocol == _IPV4 and packet[9] == socket.IPPROTO_TCP
                flow, data = _tcp(packet) if is_tcp else (None, packet)
                flows[flow] += data
        _, dropped = struct.unpack("II", self._socket.getsockopt(_SOL_PACKET, _PACKET_STATISTICS, 8))
        assert not dropped, f"the capture missed {dropped} packets"
        return flows


def _tcp(packet: bytes) -> tuple[Flow, bytes]:
    segment = packet[4 * (packet[0] & 0x0F) :]
    source_port, target_port = struct.unpack_from("!HH", segment)
    flow = Flow(socket.inet_ntoa(packet[12:16]), source_port, socket.inet_ntoa(packet[16:20]), target_port)
    return flow, segment[4 * (segment[12] >> 4) :]
