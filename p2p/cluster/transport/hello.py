"""The first frame from each side of a link, and the checks on it.

Addresses are reused and disks are wiped. Both sides therefore name each other on every connection, so that a response
cannot count for a voter that no longer exists.
"""

from __future__ import annotations

from typing import NamedTuple

import msgpack

from p2p.cluster.transport import TransportError
from p2p.system.ids import NodeId, VoterId, node_of

WIRE_VERSION = 1
OLDEST_WIRE_VERSION = 1  # newer peers are accepted, and decide themselves whether they are compatible
MAX_REASON_BYTES = 123  # the limit of a close frame (RFC 6455 §5.5)
MAX_NAME = 512
REFUSED = 4001  # close codes; 4000 to 4999 are the application's
UNPROVEN = 4002
DONE = 1000
STOPPING = 1001


class LinkHello(NamedTuple):
    """`to` is a voter id, or a node id if the sender does not know the disk yet. `boot` is new with every start."""

    version: int
    cluster: str
    sender: VoterId
    to: str
    boot: str
    time_ms: int

    @property
    def node(self) -> NodeId:
        return node_of(self.sender)


class HelloRefused(TransportError):
    """A rejected hello. `kind` is one of ``hello version cluster node disk clone channel self removed``."""

    def __init__(self, kind: str, text: str) -> None:
        super().__init__(text)
        self.kind = kind


def encode(hello: LinkHello) -> bytes:
    frame: bytes = msgpack.packb(
        {
            "v": hello.version,
            "cluster": hello.cluster,
            "from": hello.sender,
            "to": hello.to,
            "boot": hello.boot,
            "time_ms": hello.time_ms,
        }
    )
    return frame


def decode(frame: bytes) -> LinkHello:
    """Ignores unknown fields, which a newer version may send. Raises HelloRefused."""
    try:
        fields = msgpack.unpackb(frame)
        hello = LinkHello(
            fields["v"], fields["cluster"], fields["from"], fields["to"], fields["boot"], fields["time_ms"]
        )
    except (ValueError, TypeError, KeyError, msgpack.exceptions.UnpackException) as error:
        raise HelloRefused("hello", f"this is not a hello: {type(error).__name__}") from error
    names = (hello.cluster, hello.sender, hello.to, hello.boot)
    if type(hello.version) is not int or type(hello.time_ms) is not int:
        raise HelloRefused("hello", "this is not a hello: v and time_ms are integers")
    if not all(isinstance(name, str) and len(name) <= MAX_NAME for name in names) or not node_of(hello.sender):
        raise HelloRefused("hello", f"this is not a hello: names are strings of at most {MAX_NAME} characters")
    return hello


def check(hello: LinkHello, ours: LinkHello) -> None:
    """Checks a peer's `hello` against `ours`. Raises HelloRefused."""
    if hello.version < OLDEST_WIRE_VERSION:
        raise HelloRefused("version", f"you speak version {hello.version}, the oldest here is {OLDEST_WIRE_VERSION}")
    if not ours.cluster:
        raise HelloRefused("cluster", "this node belongs to no cluster yet")
    if hello.cluster != ours.cluster:
        raise HelloRefused("cluster", f"this is cluster {ours.cluster}, not {hello.cluster}")
    if hello.to not in (ours.sender, ours.node):
        if node_of(VoterId(hello.to)) != ours.node:
            raise HelloRefused("node", f"this is node {ours.node}, not {node_of(VoterId(hello.to))}")
        raise HelloRefused("disk", f"this is {ours.sender}, another disk than you mean")
    if ours.to and ours.to not in (hello.sender, hello.node):
        kind = "disk" if node_of(VoterId(ours.to)) == hello.node else "node"
        raise HelloRefused(kind, f"you are {hello.sender}, not {ours.to}")
    if hello.sender == ours.sender and hello.boot == ours.boot:
        raise HelloRefused("self", "you have dialled yourself")


def close_reason(refused: HelloRefused) -> bytes:
    return f"{refused.kind}: {refused}".encode()[:MAX_REASON_BYTES]


def refusal(reason: str) -> HelloRefused:
    """Parses the reason in the peer's close frame."""
    kind, _, text = reason.partition(": ")
    return HelloRefused(kind, text or reason or "no reason given")
