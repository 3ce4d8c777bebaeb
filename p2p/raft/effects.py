"""The effects that the replica returns to `p2p.raft.driver`, and the types that they use.

Every `Send` can go out immediately, because the replica withholds a message until the writes it depends on are durable.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from p2p.raft.messages import Message
from p2p.system.ids import Index, Term, VoterId

COMMAND = 0  # the body is the state machine's; empty is a leader's no-op
CONFIG = 1  # the body is a Config


@dataclass(frozen=True, slots=True)
class HardState:
    """A voter's term and vote, which it must never lose: fsynced before any reply that depends on them (Raft §5.1)."""

    term: Term
    voted_for: VoterId | None


class Entry(NamedTuple):
    """One journal entry. `body` is opaque here; empty is a leader's no-op."""

    index: Index  # type: ignore[assignment]  # hides tuple.index, which is unused
    term: Term
    body: bytes
    kind: int = COMMAND


class Config(NamedTuple):
    """The voters, and the learners, which receive the log but do not vote. Both are sorted, and they are disjoint."""

    voters: tuple[VoterId, ...] = ()
    learners: tuple[VoterId, ...] = ()

    def encode(self) -> bytes:
        """The body of a CONFIG entry: ``a@1,b@2;c@3``."""
        return f"{','.join(self.voters)};{','.join(self.learners)}".encode()

    @staticmethod
    def decode(body: bytes) -> Config:
        """Raises ValueError for malformed input."""
        voters, semicolon, learners = body.decode().partition(";")
        if not semicolon:
            raise ValueError("not a configuration")
        config = Config(
            tuple(VoterId(name) for name in voters.split(",") if name),
            tuple(VoterId(name) for name in learners.split(",") if name),
        )
        if config.encode() != body or len(set(config.everyone)) != len(config.everyone):
            raise ValueError("not a configuration")
        return config

    @property
    def everyone(self) -> tuple[VoterId, ...]:
        return (*self.voters, *self.learners)


@dataclass(frozen=True, slots=True)
class Persist:
    """Delete entries from `truncate` on, then append, in one fsync and in `seq` order. Completed by `Persisted`.

    `acked_floor` is the highest index known to be committed.
    """

    seq: int
    entries: tuple[Entry, ...]
    hard_state: HardState | None
    acked_floor: Index
    truncate: Index | None = None


@dataclass(frozen=True, slots=True)
class Send:
    """Send a message. The transport may lose, delay, duplicate or reorder it."""

    to: VoterId
    message: Message


@dataclass(frozen=True, slots=True)
class Apply:
    """Apply the committed entries up to `upto` in order, and complete their proposals."""

    upto: Index


@dataclass(frozen=True, slots=True)
class Fetch:
    """Read entries from `first` for a follower: at least one, within both limits. Completed by `Fetched`."""

    to: VoterId
    first: Index
    most: int
    most_bytes: int


class StateDigest(NamedTuple):
    """A digest of the state changes since the previous digest, up to `index`.

    Digests with the same `rules` (the upper half) are equal on all voters unless a state has diverged.
    """

    index: int  # type: ignore[assignment]  # hides tuple.index, which is unused
    digest: int

    @property
    def rules(self) -> int:
        return self.digest >> 32


NO_MARK = StateDigest(0, 0)


@dataclass(frozen=True, slots=True)
class OfferSnapshot:
    """Offer a snapshot to a follower that needs compacted entries. Completed by `SnapshotOffered`, or repeated."""

    to: VoterId


@dataclass(frozen=True, slots=True)
class Install:
    """Download and verify a snapshot, then replace the state and log. Completed by `Installed` or `InstallFailed`."""

    source: VoterId
    snapshot: SnapshotMeta


class SnapshotMeta(NamedTuple):
    """Describes the state after entry `index`. `config` and `chain`, the log's running hash, are as of that entry."""

    index: Index  # type: ignore[assignment]  # hides tuple.index, which is unused
    term: Term
    config: Config
    chain: bytes
    name: str
    size: int
    sha256: str


@dataclass(frozen=True, slots=True)
class ReadReady:
    """A linearizable read may be served once everything up to `index` is applied."""

    context: int
    index: Index


@dataclass(frozen=True, slots=True)
class ReadFailed:
    """This node does not lead, so another node must serve the read."""

    context: int


@dataclass(frozen=True, slots=True)
class RoleChanged:
    """The role, leader or term changed, or the leader became `established` by committing an entry of its term.

    Only an established leader knows all acknowledged entries and may serve clients.
    """

    role: str  # follower | candidate | leader
    term: Term
    leader: VoterId | None
    established: bool
    why: str


Effect = Persist | Send | Apply | Fetch | OfferSnapshot | Install | ReadReady | ReadFailed | RoleChanged
