"""The leader hint in every gossip message, from which non-voters learn of a new leader in under a second."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from p2p.cluster.membership.config import MAX_ADDRESS_CHARS, MAX_TERM
from p2p.cluster.membership.member import MalformedMessage, identifier, number
from p2p.system.ids import NodeId


@dataclass(frozen=True, slots=True)
class LeaderHint:
    """The newest known term and its leader, which is None during an election. Also an event for the core."""

    term: int
    leader: NodeId | None
    address: str | None

    def beats(self, other: LeaderHint) -> bool:
        """A higher term wins; in one term a known leader beats none, and a known address beats none."""
        return (self.term, self.leader is not None, self.address is not None) > (
            *(other.term, other.leader is not None, other.address is not None),
        )

    def to_wire(self) -> tuple[int, str | None, str | None]:
        return (self.term, self.leader, self.address)

    @classmethod
    def from_wire(cls, wire: Any) -> LeaderHint:
        match wire:
            case [int() as term, (str() | None) as leader, (str() | None) as address]:
                return cls(
                    number(term, "term", MAX_TERM),
                    None if leader is None else NodeId(identifier(leader, "leader")),
                    None if address is None else identifier(address, "leader's address", limit=MAX_ADDRESS_CHARS),
                )
        raise MalformedMessage("a leader hint is [term, leader, address]")


NO_LEADER = LeaderHint(0, None, None)
