"""The transport of messages between voters. It decides which socket carries a message and which messages are dropped.

It has two implementations: `links.Links` (WebSockets on the node's one HTTP port) and `memory.Hub` (for tests, on one
event loop, with loss and cuts). Both pass tests/conformance/test_transport.py. In reading order:

- `frames`, `hello`, `outbox`: the wire format, the identity of each side, the queue (no I/O).
- `link_table`: which link carries which messages, and whether a node is connected (no I/O).
- `link`: one open socket, from hello to its end. `dialer`: when to dial, and when to dial again.
- `handshake`: how a connection becomes a link (`greeting`: its frames), and the check for copies of a voter.
- `links`: all links of a node. `tunnel`: HTTP to a node that cannot be dialled, over a link that it holds open
  (`streams`: one request and its answer; `headers`: which of their headers are passed on).

```
             n1                                     n2
   send ──> outbox ══ n1's control link ══════> on_receive     heartbeats, votes, read index
   send ──> outbox ══ n1's log link ══════════> on_receive     entries: 4 MB here never waits before a heartbeat
 receive <═══════════ n2's own links ══════════ outbox <── send
```

Each side dials its own pair of links and sends on it. A node that cannot be dialled gets its messages on the links that
it has opened itself. What is guaranteed: a payload arrives whole, at most once, from the voter that is named, at the
disk for which it was meant, and in the order of sending on the same link. Nothing else is: a receiver that is not
connected, or is too slow, loses payloads, and Raft sends them again.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal, Protocol

from p2p.ids import NodeId, VoterId

Channel = Literal["control", "log"]
MAX_FRAME_BYTES = 20 * 1024 * 1024  # one WebSocket message; the largest entry is a batch of 16 MiB
MAX_PAYLOAD_BYTES = MAX_FRAME_BYTES - 4  # one payload in it, behind its length

OnReceive = Callable[[VoterId, bytes], None]  # the sender and the payload
OnLink = Callable[[NodeId, bool], None]  # True: a link is open. False: the last one broke or was refused; never proof


class TransportError(Exception):
    """Base of the errors between nodes; the message says what is wrong."""


class PayloadTooLarge(TransportError):
    """A payload larger than MAX_PAYLOAD_BYTES; the sender must split it."""


class Transport(Protocol):
    """All methods and callbacks run on one event loop; no callback runs inside `send`.

    `on_receive` must be quick and must not raise. `on_link` is called once for each change.
    """

    on_receive: OnReceive
    on_link: OnLink

    async def start(self) -> None: ...

    async def stop(self) -> None:
        """Sends what is queued if that takes no time, then closes everything. May be called twice."""

    def send(self, to: VoterId, channel: Channel, payload: bytes) -> None:
        """Never blocks; drops what cannot be sent. Raises PayloadTooLarge."""


def ignore(*_: object) -> None:
    """The callback until another one is set."""


def check_size(payload: bytes) -> None:
    """Raises PayloadTooLarge."""
    if len(payload) > MAX_PAYLOAD_BYTES:
        raise PayloadTooLarge(f"a payload of {len(payload)} bytes; a link carries {MAX_PAYLOAD_BYTES}")
