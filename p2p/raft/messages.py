"""Raft messages and their encoding as msgpack arrays, ``[version, name, field, …]``.

`p2p.cluster.transport` verifies the sender, receiver and cluster when it connects.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import msgpack

from p2p.system.ids import Index, Term, VoterId

WIRE_VERSION = 1


class PreVote(NamedTuple):
    """Asks whether the receiver would vote for the sender in `next_term`. Changes no term (Ongaro 2014, §9.6)."""

    term: Term  # the sender's own, not the one it asks about
    next_term: Term
    last_index: Index
    last_term: Term
    priority: int


class PreVoteReply(NamedTuple):
    """A rejection's `reason` is ``lease`` (a leader is alive), ``log`` (behind), ``higher`` (priority) or ``term``."""

    term: Term
    next_term: Term
    granted: bool
    reason: str


class Vote(NamedTuple):
    """RequestVote. `transfer`: the leader asked for this election, so its lease does not count (Ongaro §4.2.3)."""

    term: Term
    last_index: Index
    last_term: Term
    transfer: bool


class VoteReply(NamedTuple):
    term: Term
    granted: bool
    reason: str  # voted | log | lease | term


class Append(NamedTuple):
    """AppendEntries, or a heartbeat if `entries`, which are (term, kind, body), is empty.

    The reply echoes `round`, which extends the leader's lease from when that round was sent. `heirs` lists the voters
    in the order in which they should campaign if this leader dies.
    """

    term: Term
    prev_index: Index
    prev_term: Term
    entries: tuple[tuple[int, int, bytes], ...]
    commit: Index
    round: int
    heirs: tuple[VoterId, ...]
    timeout_ms: int = 0  # the election timeout this leader asks for, where the network is slow; 0: the usual one


class AppendReply(NamedTuple):
    """The follower durably has the leader's log up to `match`, and is `ready` if it could lead.

    After a rejection the leader retries at `conflict_first`: the start of the conflicting term, or `last_index` + 1.
    `mark_index` and `digest` are the follower's newest `p2p.raft.effects.StateDigest`.
    """

    term: Term
    ok: bool
    match: Index
    conflict_term: Term
    conflict_first: Index
    last_index: Index
    round: int
    priority: int
    ready: bool
    mark_index: int = 0
    digest: int = 0


class SnapshotOffer(NamedTuple):
    """Asks a follower that needs compacted entries to download this snapshot (`p2p.raft.effects.SnapshotMeta`)."""

    term: Term
    index: Index  # type: ignore[assignment]  # hides tuple.index, which is unused
    last_term: Term
    config: bytes
    chain: bytes
    name: str
    size: int
    sha256: str
    round: int


class TimeoutNow(NamedTuple):
    """Transfers leadership by asking the receiver to campaign immediately (Ongaro §3.10)."""

    term: Term
    last_index: Index


Message = PreVote | PreVoteReply | Vote | VoteReply | Append | AppendReply | SnapshotOffer | TimeoutNow
_TYPES: dict[str, Any] = {
    kind.__name__: kind
    for kind in (PreVote, PreVoteReply, Vote, VoteReply, Append, AppendReply, SnapshotOffer, TimeoutNow)
}


class BadMessage(Exception):
    """A peer sent a malformed message or another version. It is counted and dropped."""


def encode(message: Message) -> bytes:
    return bytes(msgpack.packb((WIRE_VERSION, type(message).__name__, *message)))


def decode(raw: bytes) -> Message:
    """Raises BadMessage for malformed input."""
    try:
        version, name, *values = msgpack.unpackb(raw, use_list=False)
        kind = _TYPES[name]
        if version != WIRE_VERSION or isinstance(version, bool):
            raise BadMessage(f"message {name!r} has version {version}; this build speaks {WIRE_VERSION}")
        message: Message = kind(*values)
    except BadMessage:
        raise
    except Exception as error:
        raise BadMessage(f"{len(raw)} bytes are not a message: {type(error).__name__}") from None
    _check(message)
    return message


_FIELD_TYPES: dict[str, type] = {
    "term": int, "next_term": int, "last_index": int, "last_term": int, "priority": int, "granted": bool,
    "reason": str, "transfer": bool, "prev_index": int, "prev_term": int, "entries": tuple, "commit": int,
    "round": int, "heirs": tuple, "timeout_ms": int, "ok": bool, "match": int, "conflict_term": int,
    "conflict_first": int, "ready": bool, "index": int, "config": bytes, "chain": bytes, "name": str, "size": int,
    "sha256": str, "mark_index": int, "digest": int,
}  # fmt: skip
_MAY_BE_NEGATIVE = frozenset({"priority"})
LARGEST = 1 << 62  # the stores use signed 64-bit integers
_EXACT = {kind: tuple(_FIELD_TYPES[name] for name in kind._fields) for kind in _TYPES.values()}
_NUMBERS = {
    kind: tuple(
        (at, -LARGEST if name in _MAY_BE_NEGATIVE else 0)
        for at, name in enumerate(kind._fields)
        if _FIELD_TYPES[name] is int
    )
    for kind in _TYPES.values()
}


def _check(message: Message) -> None:
    """Checks types and ranges, so that a peer's invalid numbers are never computed with."""
    kind = type(message)
    if tuple(map(type, message)) != _EXACT[kind]:
        wrong = next(n for n, value in enumerate(message) if type(value) is not _EXACT[kind][n])
        raise BadMessage(f"{kind.__name__}.{message._fields[wrong]} is {type(message[wrong]).__name__}")
    values: tuple[Any, ...] = message
    for at, least in _NUMBERS[kind]:
        if not least <= values[at] <= LARGEST:
            raise BadMessage(f"{kind.__name__}.{message._fields[at]} is out of range")
    if isinstance(message, Append):
        _check_entries(message)
        if not all(isinstance(heir, str) for heir in message.heirs):
            raise BadMessage("Append.heirs contains an invalid voter")


def _check_entries(message: Append) -> None:
    """Terms in a log never fall, and none is later than the leader's (Raft §5.3)."""
    term: int = max(message.prev_term, 1)
    for item in message.entries:
        if not (
            isinstance(item, tuple)
            and len(item) == 3
            and type(item[0]) is int
            and type(item[1]) is int
            and 0 <= item[1] <= LARGEST
            and isinstance(item[2], bytes)
        ):
            raise BadMessage("Append.entries contains an invalid entry")
        if not term <= item[0] <= message.term:
            raise BadMessage(f"Append.entries has an entry of term {item[0]} behind one of term {term}")
        term = item[0]
