"""Storage of the journal's entries and of the voter's term and vote. Decides what is damaged, not what is committed.

There are two stores, and both pass tests/conformance: `disk.DiskLog` (SQLite, fsync), and `memory.MemoryLog` for tests,
which can lose, tear and damage writes. The rule for damage, which `verify` applies: a bad *last* entry that was never
acknowledged is a torn write and is deleted. Any other bad entry is refused, never deleted. `identity` tells a store
from a copy of it, `lock` keeps a data directory to one process, `inspect_store` summarizes a store for people.

The beginning of a log moves. The entries up to `base` are in a snapshot of the state, and only the term, the chain and
the configuration at `base` are kept. Compaction moves it forward a few entries at a time, an installed snapshot
(`LogStore.reset`) at once.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import Protocol
from zlib import crc32

from p2p.ids import ClusterId, DiskId, Index, NodeId, Term, VoterId, node_of, voter_id
from p2p.raft.effects import COMMAND, Config, Entry, HardState
from p2p.raft.journal.log import LogStart

CHAIN_BYTES = 16
COMPACT_SLICE = 2_000  # entries forgotten between two batches
ALL_BYTES = 1 << 62
NOTHING_CHANGED = (
    "Nothing was changed. Restore this data directory from a backup, or move it aside to start an empty node"
)


class StorageError(Exception):
    """Base of the errors of a store. The message says what is wrong and what to do."""


class CorruptLog(StorageError):
    """An entry that may have been acknowledged does not match its checksum. Nothing was changed."""


class WrongStore(StorageError):
    """The store belongs to another node or cluster, or is of another format."""


class CopiedStore(WrongStore):
    """The file is a copy of a store, from a backup or a cloned image. Start with --adopt to give it an identity of its
    own. `alone`: its cluster has no other voter, so nobody can mistake the copy for the original."""

    def __init__(self, message: str, *, alone: bool) -> None:
        super().__init__(message)
        self.alone = alone


class DiskFull(StorageError):
    """There is no room for this write. Nothing of it was written, and the store can still be used."""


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
    """What a store holds. `torn` counts the entries that were deleted from its end because they were torn."""

    identity: Identity
    hard_state: HardState
    first: Index  # first entry still kept; last + 1 if none
    last: Index
    acked_floor: Index
    torn: int
    base: Index  # the log begins behind this entry
    base_term: Term  # 0 if `base` is 0, or if a compacted log of format 1 did not record it
    base_config: Config
    runs: tuple[tuple[Index, Term], ...]  # the first index of each run of equal terms, ascending, of what is kept
    configs: tuple[tuple[Index, Config], ...]  # the CONFIG entries that are kept, ascending
    moved: bool = False  # this is another machine than its identity was made on: a new container, or a clone

    @property
    def start(self) -> LogStart:
        """What a replica starts with."""
        return LogStart(
            base=self.base,
            base_term=self.base_term,
            base_config=self.base_config,
            last=self.last,
            runs=self.runs,
            configs=self.configs,
        )


class LogStore(Protocol):
    """A store of one voter's log, used by one thread. Each method that writes is one transaction with one fsync, and
    raises DiskFull if there is no room for it. Any other I/O error must end the process: after a failed fsync nobody
    knows what the disk holds (Rebello et al., "Can Applications Recover from fsync Failures?", ATC 2020)."""

    def load(self, *, applied: Index) -> Loaded:
        """Verifies all entries, then makes the changes that opening the store asked for: it deletes a torn end,
        converts an older format, adopts a copy. What the state machine has `applied` was committed, so it counts as
        acknowledged. Must be called first. Only `reset` may come before it, to finish the installation of a snapshot.
        Raises CorruptLog."""

    def append(
        self,
        entries: Sequence[Entry],
        hard_state: HardState | None,
        acked_floor: Index,
        truncate: Index | None = None,
    ) -> None:
        """Deletes every entry from `truncate` on, if given, then appends. Writes all or nothing, durably. To truncate
        what was acknowledged is a bug of the caller and an AssertionError."""

    def read(self, first: Index, last: Index, most_bytes: int = ALL_BYTES) -> list[Entry]:
        """The entries first..last, both included, that are kept and fit into `most_bytes`; at least one."""

    def compact(self, upto: Index) -> int:
        """Deletes a limited number of the entries up to `upto`, and returns how many are left to delete."""

    def chain_at(self, index: Index) -> bytes | None:
        """The log's running hash at an entry that is in the store, or at the base; None if it is not known."""

    def term_at(self, index: Index) -> Term | None:
        """The term of an entry that is in the store, or of the base; None if it is not known."""

    def reset(self, index: Index, term: Term, chain: bytes, config: Config) -> None:
        """Deletes the whole log after a snapshot was installed. It then begins behind `index`, and everything up to
        there counts as acknowledged. Term and vote stay. A second call changes nothing."""

    def found(self, cluster: ClusterId, config: Config) -> None:
        """Makes a blank store one of a new cluster, with `config` in force before its first entry. Raises WrongStore if
        it belongs to a cluster already."""

    def join(self, cluster: ClusterId) -> None:
        """Makes a blank store one of an existing cluster. Raises WrongStore if it belongs to another one."""

    def recover(self, cluster: ClusterId, config: Config) -> None:
        """Makes this store the only one of a new cluster, after the majority of its old one was lost for good and a
        person has decided so. Appends `config`, which names this node only, as an entry of a new term, in which the
        node has voted for itself. Every entry up to there counts as acknowledged, committed or not: nobody is left who
        knows what was committed last. Raises WrongStore if the store has no entries to go on with."""

    def close(self) -> None: ...


def sums(previous: bytes, entry: Entry) -> tuple[int, bytes]:
    """The checksum and the running hash of an entry. For a command they are the same as in format 1, which had only
    commands. No command can look like an entry of another kind, which has a slash before the first colon."""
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
    """Raises AssertionError if acknowledged entries would be deleted."""
    assert truncate > floor, f"truncation from {truncate}, but everything up to {floor} was acknowledged"


def check_reset(index: Index, floor: int) -> None:
    """Raises AssertionError if an installed snapshot lacks acknowledged entries."""
    assert index >= floor, f"a snapshot of {index}, but everything up to {floor} was acknowledged"


def check_blank(mine: ClusterId, wanted: ClusterId) -> None:
    """Raises WrongStore if the store belongs to a cluster."""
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
    """The configuration of an adopted copy. A cluster's only voter stays that, under its new name. In any other cluster
    the copy is no voter until it is added."""
    return config._replace(voters=(new,)) if config.voters == (old,) else config
