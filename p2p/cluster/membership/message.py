"""Gossip messages and their wire format, a msgpack map.

Every message names its sender, cluster and recipient, so a node that reuses an address cannot respond for its former
owner. It also carries the leader hint and as many queued updates as fit.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import msgpack

from p2p.cluster.membership import config
from p2p.cluster.membership.hint import LeaderHint
from p2p.cluster.membership.link_report import LinkReport
from p2p.cluster.membership.member import MalformedMessage, Member, identifier, number
from p2p.system.ids import ClusterId, NodeId

VERSION = 1
MAX_PATIENCE_MS = 60_000


class WrongVersion(MalformedMessage):
    """The peer speaks another version of the gossip protocol."""

    def __init__(self, theirs: object) -> None:
        super().__init__(f"the peer speaks gossip version {theirs!r:.20}, this node speaks {VERSION}")


@dataclass(frozen=True, slots=True)
class Ping:
    """A direct probe. The reply is Ack, or Nack if another node has the address."""


@dataclass(frozen=True, slots=True)
class Probe:
    """A request to ping `target`. The reply is Ack, or Nack after 80 % of `patience_ms`."""

    target: NodeId
    patience_ms: int


@dataclass(frozen=True, slots=True)
class News:
    """Carries only piggybacked updates. The reply is Ack."""


@dataclass(frozen=True, slots=True)
class Digest:
    """A hash of the sender's state. The reply is Ack if it matches, and FullState otherwise."""

    digest: bytes


@dataclass(frozen=True, slots=True)
class FullState:
    """All records, or those that the peer lacks. `ages` gives the age of each tombstone in seconds."""

    members: tuple[Member, ...]
    ages: Mapping[NodeId, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Join:
    """The reply is Welcome or Refuse. `unix_ms` is the joiner's clock."""

    member: Member
    unix_ms: int


@dataclass(frozen=True, slots=True)
class Welcome:
    """Admits a joiner and lists all members."""

    state: FullState


@dataclass(frozen=True, slots=True)
class Ack:
    """A positive reply."""


@dataclass(frozen=True, slots=True)
class Nack:
    """The probed member did not respond, or the recipient is not the addressee."""


@dataclass(frozen=True, slots=True)
class Refuse:
    """A rejection with an explanation for the user. Codes: cluster, clock, version, conflict, full, blank, self."""

    code: str
    detail: str
    fix: str


Request = Ping | Probe | News | Digest | FullState | Join
Answer = Ack | Nack | FullState | Welcome | Refuse
Body = Request | Answer


@dataclass(frozen=True, slots=True)
class Message:
    """One request or reply, with the leader hint and the updates that it carries."""

    sender: NodeId
    boot: str
    cluster: ClusterId  # "" = the sender is blank
    to: NodeId | None  # None for a join, whose recipient is known only by address
    hint: LeaderHint
    updates: tuple[Member, ...]
    body: Body
    links: LinkReport | None = None  # ignored by the protocol


def encode(message: Message) -> bytes:
    kind, fields = _body_to_wire(message.body)
    packed: bytes = msgpack.packb(
        {
            "v": VERSION,
            "k": kind,
            "f": message.sender,
            "b": message.boot,
            "c": message.cluster,
            "t": message.to,
            "h": message.hint.to_wire(),
            "u": [member.to_wire() for member in message.updates],
            "d": fields,
            **({"n": message.links} if message.links else {}),
        }
    )
    return packed


def decode(packed: bytes) -> Message:
    """Raises only MalformedMessage or its subclass WrongVersion, for any input."""
    if len(packed) > config.MAX_MESSAGE_BYTES:
        raise MalformedMessage(f"the message has {len(packed)} bytes; at most {config.MAX_MESSAGE_BYTES} are read")
    try:
        wire = msgpack.unpackb(packed)
    except Exception as error:  # msgpack raises many exception types
        raise MalformedMessage(f"the message cannot be unpacked: {type(error).__name__}") from None
    if not isinstance(wire, dict):
        raise MalformedMessage("a message is a map")
    if wire.get("v") != VERSION:
        raise WrongVersion(wire.get("v"))
    updates = wire.get("u")
    if not isinstance(updates, list) or len(updates) > config.MAX_UPDATES:
        raise MalformedMessage(f"updates are a list of at most {config.MAX_UPDATES} members")
    to = wire.get("t")
    return Message(
        sender=NodeId(identifier(wire.get("f"), "sender")),
        boot=identifier(wire.get("b"), "boot id"),
        cluster=ClusterId(identifier(wire.get("c"), "cluster id", blank=True)),
        to=None if to is None else NodeId(identifier(to, "addressee")),
        hint=LeaderHint.from_wire(wire.get("h")),
        updates=tuple(Member.from_wire(member) for member in updates),
        body=_body_from_wire(wire.get("k"), wire.get("d")),
        links=LinkReport.from_wire(wire["n"]) if "n" in wire else None,
    )


def _body_to_wire(body: Body) -> tuple[str, list[Any]]:
    match body:
        case Ping():
            return "ping", []
        case Probe(target, patience_ms):
            return "probe", [target, patience_ms]
        case News():
            return "news", []
        case Digest(digest):
            return "digest", [digest]
        case FullState():
            return "state", _state_to_wire(body)
        case Join(member, unix_ms):
            return "join", [member.to_wire(), unix_ms]
        case Welcome(state):
            return "welcome", _state_to_wire(state)
        case Ack():
            return "ack", []
        case Nack():
            return "nack", []
        case Refuse(code, detail, fix):
            return "refuse", [code, detail, fix]


def _body_from_wire(kind: Any, fields: Any) -> Body:
    match kind, fields:
        case "ping", []:
            return Ping()
        case "probe", [target, patience_ms]:
            return Probe(NodeId(identifier(target, "target")), number(patience_ms, "patience", MAX_PATIENCE_MS))
        case "news", []:
            return News()
        case "digest", [bytes(digest)] if len(digest) == 16:
            return Digest(digest)
        case "state", [members, ages]:
            return _state_from_wire(members, ages)
        case "join", [member, unix_ms]:
            return Join(Member.from_wire(member), number(unix_ms, "clock", config.MAX_INCARNATION))
        case "welcome", [members, ages]:
            return Welcome(_state_from_wire(members, ages))
        case "ack", []:
            return Ack()
        case "nack", []:
            return Nack()
        case "refuse", [code, detail, fix]:
            return Refuse(
                identifier(code, "code"),
                identifier(detail, "detail", limit=config.MAX_DETAIL_CHARS, blank=True),
                identifier(fix, "fix", limit=config.MAX_DETAIL_CHARS, blank=True),
            )
    raise MalformedMessage(f"there is no message {kind!r:.40} with these fields")


def _state_to_wire(state: FullState) -> list[Any]:
    return [[member.to_wire() for member in state.members], dict(state.ages)]


def _state_from_wire(members: Any, ages: Any) -> FullState:
    if not isinstance(members, list) or len(members) > config.MAX_MEMBERS + config.MAX_TOMBSTONES:
        raise MalformedMessage("a state is a list of members")
    if not isinstance(ages, dict) or len(ages) > len(members):
        raise MalformedMessage("ages are a map of node ids to seconds")
    return FullState(
        tuple(Member.from_wire(member) for member in members),
        {NodeId(identifier(node, "node id")): number(age, "age", config.MAX_INCARNATION) for node, age in ages.items()},
    )
