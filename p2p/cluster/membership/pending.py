"""Records of the requests in flight, which tell `core` what each reply is for."""

from __future__ import annotations

from dataclasses import dataclass, field

from p2p.cluster.membership.member import Member
from p2p.cluster.membership.message import Join, Message
from p2p.system.ids import NodeId


@dataclass(slots=True)
class OwnProbe:
    """This node's probe of the interval, directly and then through others. There is one at a time."""

    target: Member
    began: float
    deadline: float
    extra_seconds: float  # what remains of the time that a far target gets after the interval
    acked: bool = False
    refused: bool = False  # the target's machine refused the connection: no process listens there
    asked_others: bool = False
    nacks_expected: int = 0
    nacks: int = 0
    anchors: tuple[NodeId, ...] = ()  # of an outbound-only target: all of them must report it gone
    gone: set[NodeId] = field(default_factory=set)  # anchors that have reported it gone


@dataclass(frozen=True, slots=True)
class Direct:
    """A ping of the probe's target."""

    probe: OwnProbe


@dataclass(frozen=True, slots=True)
class Indirect:
    """A request to a helper, or to an anchor of an outbound-only target."""

    probe: OwnProbe
    helper: NodeId


@dataclass(frozen=True, slots=True)
class Relay:
    """A ping made for another member, which waits for our reply."""

    ticket: int
    asker: Message
    target: NodeId


@dataclass(frozen=True, slots=True)
class NameClaim:
    """A probe of the older process with a joiner's name; the joiner waits for the result."""

    ticket: int
    asker: Message
    join: Join
    holder: Member


@dataclass(frozen=True, slots=True)
class AnchorPing:
    """A ping from an outbound-only node to one of its anchors."""

    anchor: NodeId
    sent_at: float


@dataclass(frozen=True, slots=True)
class Sync:
    """A digest, whose reply may be a full state."""


@dataclass(frozen=True, slots=True)
class JoinTry:
    address: str


@dataclass(frozen=True, slots=True)
class StateSent:
    """A pushed state, whose reply is not needed."""


Pending = Direct | Indirect | Relay | NameClaim | AnchorPing | Sync | JoinTry | StateSent
