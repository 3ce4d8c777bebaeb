"""The rules for accepting and committing entries (Raft §5.3). No I/O.

A leader commits an entry *of its own term* once a majority has it on disk, and all earlier entries with it (§5.4.2). A
follower deletes conflicting entries, but never committed ones.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from p2p.raft.effects import COMMAND, Entry
from p2p.raft.journal.log import Log, LogStart
from p2p.raft.quorum import committed
from p2p.system.ids import Index, Term, VoterId


class Accepted(NamedTuple):
    """The first entry to delete, the entries to append, and the index up to which the log matches the leader's."""

    truncate: Index | None
    entries: tuple[Entry, ...]
    verified: Index


class Conflict(NamedTuple):
    """A rejected Append, with a hint where the leader should retry."""

    term: Term  # 0 if the entry is missing
    first: Index


class _Writing(NamedTuple):
    """A pending disk write. `last` is the log's last index after it."""

    seq: int
    last: Index
    began: float


class JournalCore:
    """One voter's log. `stable_index`: everything up to it is on this voter's disk."""

    def __init__(self, me: VoterId, start: LogStart, *, applied: Index) -> None:
        self.me = me
        self.log = Log(start)
        self.stable_index = start.last
        self.commit_index = max(applied, start.base)
        self.applied_index = applied
        self.term_start = Index(start.last + 1)  # index of this term's no-op: nothing before it commits by count alone
        self.verified = Index(0)  # up to here the log is known to equal that of the leader of this term
        self._writing: deque[_Writing] = deque()
        self._seq = 0

    @property
    def last_index(self) -> Index:
        return self.log.last

    @property
    def last(self) -> tuple[Term, Index]:
        """The pair by which logs are compared: the later term wins, then the longer log (§5.4.1)."""
        return (self.log.last_term, self.log.last)

    # -- writing -----------------------------------------------------------------------------------------------

    def append(self, term: Term, bodies: Sequence[bytes], kind: int = COMMAND) -> tuple[Entry, ...]:
        """Gives the bodies the next indexes. They are not durable before `written` is called."""
        first = self.log.last + 1
        entries = tuple(Entry(Index(first + n), term, body, kind) for n, body in enumerate(bodies))
        self.log.append(entries)
        return entries

    def accept(self, prev: Index, prev_term: Term, entries: Sequence[tuple[int, int, bytes]]) -> Accepted | Conflict:
        """Appends a leader's entries after `prev`, skipping committed ones, which must match (Leader Completeness)."""
        log = self.log
        skip = max(self.commit_index - prev, 0)
        if skip:
            end = Index(prev + len(entries))
            if skip >= len(entries):
                self.verified = max(self.verified, end)
                return Accepted(None, (), self.verified)
            prev, entries = self.commit_index, entries[skip:]
        elif prev > log.last:
            return Conflict(Term(0), Index(log.last + 1))
        elif prev > self.commit_index and (found := log.term_at(prev)) != prev_term:
            assert found is not None
            return Conflict(found, max(log.run_start(prev), Index(self.commit_index + 1)))
        new = [Entry(Index(prev + 1 + n), Term(t), body, kind) for n, (t, kind, body) in enumerate(entries)]
        known = 0
        while known < len(new) and log.term_at(new[known].index) == new[known].term:
            known += 1
        fresh = tuple(new[known:])
        truncate = None
        if fresh and fresh[0].index <= log.last:
            truncate = fresh[0].index
            assert truncate > self.commit_index, f"a leader contradicts entry {truncate}, which is committed"
            self.stable_index = min(self.stable_index, Index(truncate - 1))
            self._writing = deque(w._replace(last=min(w.last, Index(truncate - 1))) for w in self._writing)
            log.truncate(truncate)
        log.append(fresh)
        self.verified = max(self.verified, Index(prev + len(entries)))
        return Accepted(truncate, fresh, self.verified)

    def write(self, now: float) -> int:
        """Starts a write that makes the present log durable, and returns its number."""
        self._seq += 1
        self._writing.append(_Writing(self._seq, self.log.last, now))
        return self._seq

    def written(self, seq: int) -> None:
        """Called when the disk holds everything up to write number `seq`."""
        while self._writing and self._writing[0].seq <= seq:
            self.stable_index = max(self.stable_index, self._writing.popleft().last)

    def forget_writes(self) -> None:
        """Called after the log was replaced, so that pending writes do not mark the new log as durable."""
        self._writing = deque(w._replace(last=Index(0)) for w in self._writing)

    @property
    def write_began(self) -> float | None:
        """The start of the oldest pending write, or None."""
        return self._writing[0].began if self._writing else None

    # -- committing --------------------------------------------------------------------------------------------

    def commit_by(self, match: Mapping[VoterId, Index], voters: Sequence[VoterId]) -> bool:
        """On a leader, commits what a majority has. Returns whether the commit index advanced."""
        held = [self.stable_index if voter == self.me else match.get(voter, Index(0)) for voter in voters]
        index = committed(held)
        if index <= self.commit_index or index < self.term_start:
            return False
        self.commit_index = Index(index)
        return True

    def commit_upto(self, leader_commit: Index) -> bool:
        """On a follower, commits as far as the logs are known to match. Returns whether the commit index advanced."""
        index = min(leader_commit, self.verified)
        if index <= self.commit_index:
            return False
        self.commit_index = index
        return True

    def applied(self, index: Index) -> None:
        assert self.applied_index <= index <= self.commit_index, f"applied {index} outside the committed log"
        self.applied_index = index

    def check_invariants(self) -> None:
        log = self.log
        assert 0 <= log.base <= log.last
        assert 0 <= self.applied_index <= self.commit_index <= log.last
        assert log.base <= self.commit_index
        assert 0 <= self.stable_index <= log.last
        assert all(w.last <= log.last for w in self._writing)
        assert log.tail_first > log.base or log.tail_first == log.last + 1
        assert all(log.base < at <= log.last for at, _ in log.configs)
