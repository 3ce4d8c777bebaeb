"""Attempts that were given up and are still ending on their workers: within their grace they may save what they did.

Until they have ended, no other attempt of the same job begins. Two at once would write to the same files, and what the
older one saves would come too late for the newer. This is in the leader's memory only, as `leases` are: a new leader
reads in the queue what earlier ones gave up, when the turn of such a job comes. There is no I/O here, and times are
arguments: monotonic milliseconds.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection
from typing import NamedTuple

from coordination.leader.leases import AttemptId


class Ending(NamedTuple):
    """One process that is being ended; of a gang there are several."""

    job: str
    attempt: int
    worker: str


class Endings:
    """The processes that are being ended, by the number of their job, by which placement knows it."""

    def __init__(self) -> None:
        self._by_seq: defaultdict[int, dict[Ending, int]] = defaultdict(dict)  # of each process, until when it has time
        self._seqs: dict[Ending, int] = {}
        self._known: dict[Ending, int] = {}  # the same times, also of those that ended before

    def __len__(self) -> int:
        """How many jobs wait for their last attempt to end."""
        return len(self._by_seq)

    def __contains__(self, seq: object) -> bool:
        return seq in self._by_seq

    def workers(self, seq: int) -> list[str]:
        """On which this job's last attempt is still ending."""
        return sorted(ending.worker for ending in self._by_seq.get(seq, ()))

    def add(self, seq: int, ending: Ending, until: int) -> bool:
        """Notes that a process is being ended. Returns False if that was known: one that has ended is not waited for
        again."""
        if ending in self._known:
            return False
        self._known[ending] = self._by_seq[seq][ending] = until
        self._seqs[ending] = seq
        return True

    def extend(self, ending: Ending, until: int) -> None:
        """A process has exited, and its worker is still copying its last snapshot. That may outlast its grace."""
        if (seq := self._seqs.get(ending)) is not None:
            self._known[ending] = self._by_seq[seq][ending] = max(until, self._by_seq[seq][ending])

    def ended(self, ending: Ending) -> bool:
        """A process has ended. Returns whether its job need not wait any more."""
        seq = self._seqs.pop(ending, None)
        if seq is None:
            return False
        del self._by_seq[seq][ending]
        if not self._by_seq[seq]:
            del self._by_seq[seq]
        return seq not in self._by_seq

    def end_unlisted(self, worker: str, listed: Collection[AttemptId]) -> bool:
        """A worker has listed all attempts that it has: the others have ended. Returns whether any job need not wait
        any more."""
        return self._all_ended(
            [e for e in self._seqs if e.worker == worker and AttemptId(e.job, e.attempt) not in listed]
        )

    def tidy(self, now: int, is_silent: Callable[[str], bool]) -> bool:
        """Drops what has had its grace, or whose worker is gone. Returns whether any job need not wait any more."""
        self._known = {ending: until for ending, until in self._known.items() if now < until}
        return self._all_ended(
            [e for e, seq in self._seqs.items() if now >= self._by_seq[seq][e] or is_silent(e.worker)]
        )

    def _all_ended(self, endings: list[Ending]) -> bool:
        waited = len(self)
        for ending in endings:
            self.ended(ending)
        return len(self) < waited
