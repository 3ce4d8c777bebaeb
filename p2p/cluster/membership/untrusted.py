"""Reduces the message of an untrusted node to what it may say: that it runs, and what it offers. Pure.

The trusted node that receives the message writes the rest of the sender's record. An honest sender has the same values,
so both keep the same record.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from p2p.cluster.membership.hint import NO_LEADER
from p2p.cluster.membership.member import MalformedMessage, Member, Meta, Scalar, State, checked_meta
from p2p.cluster.membership.message import Digest, FullState, Join, Message, News, Ping

MARK = "untrusted"  # a key of the meta
MAX_BYTES = 64 << 10  # of a message
AHEAD_MS = 86_400_000  # a greater incarnation could keep the next node with this name from overriding the record
_TYPES: dict[str, tuple[type, ...]] = {
    **dict.fromkeys(("version", "code", "caps", "zone"), (str,)),
    **dict.fromkeys(("priority", "protocol", "entries", "running_jobs", "alerts", "gpu_free_gb"), (int,)),
    **dict.fromkeys(("spot", "draining", "leaving"), (bool,)),
    "gpu_use": (int, float, type(None)),
}
_LARGEST = 1e9


def is_marked(member: Member) -> bool:
    """Whether the record came from an untrusted node, which cannot remove this mark."""
    return member.meta.get(MARK) is True


def own_part(message: Message, *, node: str, pool: str | None, now_ms: int) -> Message:
    """`node` and `pool` are those of the sender's credential. Raises MembershipError."""

    def own(records: Iterable[Member]) -> tuple[Member, ...]:
        stated = (record for record in records if record.node == node and record.state in (State.ALIVE, State.LEFT))
        return tuple(_limited(record, pool, now_ms) for record in stated)

    if message.sender != node:
        raise MalformedMessage(f"the credential belongs to {node}, which cannot speak for another node")
    match body := message.body:
        case Join() if records := own([body.member]):
            body = Join(records[0], body.unix_ms)
        case FullState():
            body = FullState(own(body.members))
        case Ping() | News() | Digest():
            pass
        case _:
            raise MalformedMessage("an untrusted node may send only its own state")
    links = message.links if message.links and message.links.node == node else None
    return replace(message, hint=NO_LEADER, updates=own(message.updates), body=body, links=links)


def _limited(record: Member, pool: str | None, now_ms: int) -> Member:
    if max(record.incarnation, record.started_ms) > now_ms + AHEAD_MS:
        raise MalformedMessage(f"the clock of {record.node} is more than a day ahead")
    meta = {key: value for key, value in record.meta.items() if _is_valid(key, value)}
    fixed: Meta = {MARK: True, "voter": False, **({"pool": pool, "spot": True} if pool else {})}
    return replace(record, address=None, meta=checked_meta({**meta, **fixed}), by=None)


def _is_valid(key: str, value: Scalar) -> bool:
    if type(value) not in _TYPES.get(key, ()):
        return False
    return value.isprintable() if isinstance(value, str) else value is None or abs(value) <= _LARGEST
