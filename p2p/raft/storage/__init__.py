"""Durable storage of the journal's entries and of the voter's term and vote.

`disk.DiskLog` implements `LogStore` with SQLite. `verify` deletes a bad *last* entry that was never acknowledged, as a
torn write. Any other bad entry is an error and is never deleted. `identity` detects copied stores, `lock` restricts a
data directory to one process, and `inspect_store` summarizes a store.

Entries up to `base` are in a snapshot. Only the term, the hash chain and the configuration at `base` are kept.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import Protocol
from zlib import crc32

from p2p.raft.effects import COMMAND, Config, Entry, HardState
from p2p.raft.journal.log import LogStart
from p2p.system.ids import ClusterId, DiskId, Index, NodeId, Term, VoterId, node_of, voter_id

CHAIN_BYTES = 16
COMPACT_SLICE = 2_000  # entries forgotten between two batches
ALL_BYTES = 1 << 62
NOTHING_CHANGED = (
    "Nothing was changed. Restore this data directory from a backup, or move it aside to start an empty node"
)


class StorageError(Exception):
    """Base class of storage errors."""


class CorruptLog(StorageError):
    """An entry that may have been acknowledged does not match its checksum. Nothing was changed."""


class WrongStore(StorageError):
    """The store belongs to another node or cluster, or is of another format."""


class CopiedStore(WrongStore):
    """The store is a copy from a backup or a cloned image. `alone` means that its cluster has no other voter."""

    def __init__(self, message: str, *, alone: bool) -> None:
        super().__init__(message)
        self.alone = alone


class DiskFull(StorageError):
    """The disk is full. Nothing was written, and the store remains usable."""


@dataclass(frozen=True, slots=True)
class Identity:
    """The owner of a store. `cluster` is empty until the store founds or joins one."""

    cluster: ClusterId
    node: NodeId
    disk: DiskId

    @property
    def voter(self) -> VoterId:
        return voter_id(self.node, self.disk)


@dataclass(frozen=True, slots=True)
class Loaded:
    """The verified content of a store. `torn` counts the torn entries deleted from its end."""

    identity: Identity
    hard_state: HardState
    first: Index  # first entry still kept; last + 1 if none
    last: Index
    acked_floor: Index
    torn: int
    base: Index  # the log starts after this entry
    base_term: Term  # 0 if `base` is 0, or if a compacted log of format 1 did not record it
    base_config: Config
    runs: tuple[tuple[Index, Term], ...]  # the first index of each run of equal terms, ascending, of what is kept
    configs: tuple[tuple[Index, Config], ...]  # the CONFIG entries that are kept, ascending
    moved: bool = False  # the identity was created on another machine, as for a new container or a clone

    @property
    def start(self) -> LogStart:
        return LogStart(
            base=self.base,
            base_term=self.base_term,
            base_config=self.base_config,
            last=self.last,
            runs=self.runs,
            configs=self.configs,
        )


class LogStore(Protocol):
    """One voter's log, used by one thread. Each write is one transaction with one fsync, and may raise DiskFull.

    Any other I/O error must end the process, because the disk's content is unknown after a failed fsync (Rebello et
    al., "Can Applications Recover from fsync Failures?", ATC 2020).
    """

    def load(self, *, applied: Index) -> Loaded:
        """Verifies all entries, then deletes a torn end, migrates the format or adopts a copy. Raises CorruptLog.

        Entries up to `applied` count as acknowledged. Only `reset` may be called before this method.
        """

    def append(
        self,
        entries: Sequence[Entry],
        hard_state: HardState | None,
        acked_floor: Index,
        truncate: Index | None = None,
    ) -> None:
        """Atomically deletes entries from `truncate` on, which must be unacknowledged, and appends `entries`."""

    def read(self, first: Index, last: Index, most_bytes: int = ALL_BYTES) -> list[Entry]:
        """The entries first..last, both included, that are kept and fit into `most_bytes`; at least one."""

    def compact(self, upto: Index) -> int:
        """Deletes a limited number of the entries up to `upto`, and returns how many are left to delete."""

    def chain_at(self, index: Index) -> bytes | None:
        """The log's running hash at an entry that is in the store, or at the base; None if it is not known."""

    def term_at(self, index: Index) -> Term | None:
        """The term of an entry that is in the store, or of the base; None if it is not known."""

    def reset(self, index: Index, term: Term, chain: bytes, config: Config) -> None:
        """Empties the log after a snapshot installation at `index`, keeping the term and vote. Idempotent."""

    def found(self, cluster: ClusterId, config: Config) -> None:
        """Founds a cluster with `config` in a blank store. Raises WrongStore if the store is not blank."""

    def join(self, cluster: ClusterId) -> None:
        """Adds a blank store to an existing cluster. Raises WrongStore if it belongs to another one."""

    def recover(self, cluster: ClusterId, config: Config) -> None:
        """Makes this store the sole voter of a new cluster after permanent loss of quorum.

        Appends `config` in a new term. All entries then count as acknowledged, since the true commit index is unknown.
        Raises WrongStore if the store has no entries.
        """

    def close(self) -> None: ...


def sums(previous: bytes, entry: Entry) -> tuple[int, bytes]:
    """An entry's checksum and running hash. Commands hash as in format 1, and other kinds have a distinct prefix."""
    index, term, body, kind = entry
    head = b"%d:%d" % (index, term) if kind == COMMAND else b"%d/%d:%d" % (kind, index, term)
    return crc32(body, crc32(head)), sha256(b"%b%b:%b" % (previous, head, body)).digest()[:CHAIN_BYTES]


def judge(bad: int, last: int, floor: int) -> None:
    """Raises CorruptLog unless the entry `bad` is a torn write."""
    if bad == last and bad > floor:
        return
    raise CorruptLog(
        f"journal entry {bad} (of 1..{last}, acknowledged up to {floor}) does not match its checksum: the disk has "
        f"lost acknowledged data. {NOTHING_CHANGED}"
    )


def check_truncation(truncate: Index, floor: int) -> None:
    assert truncate > floor, f"truncation from {truncate}, but everything up to {floor} was acknowledged"


def check_reset(index: Index, floor: int) -> None:
    assert index >= floor, f"a snapshot of {index}, but everything up to {floor} was acknowledged"


def check_blank(mine: ClusterId, wanted: ClusterId) -> None:
    assert wanted, "a cluster has a name"
    if mine:
        raise WrongStore(
            f"this store belongs to cluster {mine}, not to {wanted}: one data directory holds one identity. "
            f"Start with another --data-dir, or move this one aside"
        )


def check_recovery(mine: ClusterId, wanted: ClusterId, node: NodeId, config: Config, last: Index) -> None:
    """Raises WrongStore if there is nothing to recover, and AssertionError for bugs of the caller."""
    assert wanted and wanted != mine, "what is recovered is a cluster of another name"
    assert len(config.everyone) == 1 and [node_of(voter) for voter in config.voters] == [node], "of this node only"
    if not mine or not last:
        raise WrongStore("this store holds no entry of any cluster: there is nothing to recover")


def adopted_config(config: Config, old: VoterId, new: VoterId) -> Config:
    """An adopted sole voter stays the voter under its new id. Any other adopted copy must be added again."""
    return config._replace(voters=(new,)) if config.voters == (old,) else config
