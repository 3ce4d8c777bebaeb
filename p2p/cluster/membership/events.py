"""The input events and output effects of `core`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from p2p.cluster.membership.hint import LeaderHint
from p2p.cluster.membership.member import Member, Scalar
from p2p.cluster.membership.message import Message
from p2p.system.ids import ClusterId, NodeId

# --- events ---------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Tick:
    """A deadline may have come: see `next_deadline`."""


@dataclass(frozen=True, slots=True)
class Requested:
    """A peer's request. Exactly one `Reply` with this ticket follows, now or later. `unix_ms` is this node's clock."""

    ticket: int
    message: Message
    unix_ms: int


@dataclass(frozen=True, slots=True)
class Answered:
    """The reply to the `Send` with this id."""

    id: int
    message: Message


@dataclass(frozen=True, slots=True)
class Failed:
    """The `Send` with this id got no valid reply. `refused` means that the host refused the connection."""

    id: int
    why: str
    refused: bool = False


@dataclass(frozen=True, slots=True)
class Garbled:
    """A message arrived that could not be decoded. It is counted and changes nothing else."""

    why: str


@dataclass(frozen=True, slots=True)
class JoinThrough:
    """Join through these addresses. `unix_ms` is this node's clock."""

    addresses: tuple[str, ...]
    unix_ms: int


@dataclass(frozen=True, slots=True)
class Leave:
    """Announce that this node is leaving, and stop taking part."""


@dataclass(frozen=True, slots=True)
class Dismiss:
    """This member has left, but cannot announce it because its credential has ended."""

    node: NodeId


@dataclass(frozen=True, slots=True)
class SetMeta:
    """Announce this meta with the next incarnation, unless it is unchanged."""

    meta: Mapping[str, Scalar]


@dataclass(frozen=True, slots=True)
class SetCluster:
    """This node now belongs to a cluster permanently. Illegal if it belongs to another."""

    cluster: ClusterId


@dataclass(frozen=True, slots=True)
class LoopLag:
    """The shell's event loop ran this many seconds late."""

    seconds: float


Event = (
    Tick
    | Requested
    | Answered
    | Failed
    | Garbled
    | JoinThrough
    | Leave
    | Dismiss
    | SetMeta
    | SetCluster
    | LeaderHint
    | LoopLag
)

# --- effects --------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Send:
    """Post this message; return the reply as `Answered`, or `Failed` after `timeout_seconds`."""

    id: int
    to_address: str
    to_node: NodeId | None
    message: Message
    timeout_seconds: float


@dataclass(frozen=True, slots=True)
class Reply:
    ticket: int
    message: Message


@dataclass(frozen=True, slots=True)
class Changed:
    """A member's state changed, or another process took its name. `old` is None for a member that was not known."""

    member: Member
    old: Member | None


@dataclass(frozen=True, slots=True)
class Updated:
    """A member announced other meta, anchors, address or cluster, or refuted a suspicion. It was and is alive."""

    member: Member
    old: Member


@dataclass(frozen=True, slots=True)
class Hinted:
    hint: LeaderHint


@dataclass(frozen=True, slots=True)
class Conflict:
    """Two live processes have one node id, and `holder` keeps it. With `ours`, this node lost and should stop."""

    holder: Member
    claimant: Member
    ours: bool


@dataclass(frozen=True, slots=True)
class ExchangeRefused:
    """This node (`by_us`) or the peer rejected an exchange. The fields `code`, `detail` and `fix` are from `Refuse`."""

    code: str
    detail: str
    fix: str
    by_us: bool
    node: NodeId | None
    address: str | None
    joining: bool  # it concerns this node's join through `address`


@dataclass(frozen=True, slots=True)
class Joined:
    """The member at `address` admitted this node. `cluster` is "" if that member is blank too."""

    cluster: ClusterId
    node: NodeId
    address: str


@dataclass(frozen=True, slots=True)
class JoinFailed:
    address: str
    why: str


@dataclass(frozen=True, slots=True)
class Met:
    """This blank node got a message from a member of a cluster, and may want to join it. Once for each cluster."""

    cluster: ClusterId
    node: NodeId
    address: str | None


Effect = Send | Reply | Changed | Updated | Hinted | Conflict | ExchangeRefused | Joined | JoinFailed | Met
