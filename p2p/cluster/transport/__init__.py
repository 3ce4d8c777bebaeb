"""Carries messages between voters over WebSockets on the node's HTTP port. In reading order:

- `hello`, `outbox`: each side's identity and the send queue (no I/O).
- `link_table`: which link carries which messages, and whether a node is connected (no I/O).
- `link`: one open socket. `dialer`: when to dial and redial.
- `handshake`: how a connection becomes a link, and the check for cloned voters.
- `links`: all links of a node.
- `tunnel`, `streams`, `headers`: HTTP to an outbound-only node, over a link that it holds open.

::

                n1                                    n2
       send ──> outbox ══ n1's control link ══════> on_receive        heartbeats, votes, read index
       send ──> outbox ══ n1's log link ══════════> on_receive        entries, which never delay a heartbeat
    receive <═══════════ n2's own links ══════════ outbox <── send

Each side sends on the pair of links that it dialled. An outbound-only node also receives on its own links. A payload
arrives whole, at most once, from the named voter, at the intended disk, and in order within its link. A slow or
disconnected receiver loses payloads, and Raft resends them.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal

from p2p.system.ids import NodeId, VoterId

Channel = Literal["control", "log"]
MAX_FRAME_BYTES = 20 * 1024 * 1024  # one WebSocket message; the largest entry is a batch of 16 MiB
MAX_PAYLOAD_BYTES = MAX_FRAME_BYTES - 4  # one payload in it, behind its length

OnReceive = Callable[[VoterId, bytes], None]  # the sender and the payload
OnLink = Callable[[NodeId, bool], None]  # True: a link opened. False: the last one broke or was refused


class TransportError(Exception):
    """Base class of transport errors."""


class PayloadTooLarge(TransportError):
    """A payload larger than MAX_PAYLOAD_BYTES; the sender must split it."""


def ignore(*_: object) -> None:
    """The default callback."""


def check_size(payload: bytes) -> None:
    if len(payload) > MAX_PAYLOAD_BYTES:
        raise PayloadTooLarge(f"a payload of {len(payload)} bytes; a link carries {MAX_PAYLOAD_BYTES}")
