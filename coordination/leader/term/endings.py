"""Attempts that were given up but are still in their grace period on a worker. Pure, in monotonic milliseconds.

The next attempt of the job waits until they have exited. Otherwise both would write to the same files, and the older
attempt's checkpoint would arrive too late. Like `leases`, this state is in the leader's memory only. A new leader looks
up abandoned attempts in the queue when their job is next in line.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from typing import NamedTuple

from coordination.leader.term.leases import AttemptId


class Ending(NamedTuple):
    """A process that is being stopped. A gang has several."""

    job: str
    attempt: int
    worker: str


class Endings:
    """The processes that are being stopped, by the number that identifies their job in placement."""

    def __init__(self) -> None:
        self._by_seq: defaultdict[int, dict[Ending, int]] = defaultdict(dict)  # process -> deadline
        self._seqs: dict[Ending, int] = {}
        self._known: dict[Ending, int] = {}  # the same deadlines, including processes that have exited

    def __len__(self) -> int:
        """The number of jobs that wait for their last attempt to exit."""
        return len(self._by_seq)

    def __contains__(self, seq: object) -> bool:
        return seq in self._by_seq

    def __iter__(self) -> Iterator[int]:
        return iter(self._by_seq)

    def workers(self, seq: int) -> list[str]:
        """The workers on which the job's last attempt is still exiting."""
        return sorted(ending.worker for ending in self._by_seq.get(seq, ()))

    def is_exiting(self, ending: Ending) -> bool:
        return ending in self._seqs

    def add(self, seq: int, ending: Ending, until: int) -> bool:
        """Records that a process is being stopped. Returns False if it is already known, even if it has exited."""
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
        """Records a process's exit. Returns whether its job is now unblocked."""
        seq = self._seqs.pop(ending, None)
        if seq is None:
            return False
        del self._by_seq[seq][ending]
        if not self._by_seq[seq]:
            del self._by_seq[seq]
        return seq not in self._by_seq

    def end_unlisted(self, worker: str, listed: Collection[AttemptId]) -> bool:
        """Records the exit of all attempts that the worker does not list. Returns whether any job is unblocked."""
        return self._all_ended(
            [e for e in self._seqs if e.worker == worker and AttemptId(e.job, e.attempt) not in listed]
        )

    def tidy(self, now: int, is_silent: Callable[[str], bool]) -> bool:
        """Drops processes whose deadline has passed or whose worker is gone. Returns whether any job is unblocked."""
        self._known = {ending: until for ending, until in self._known.items() if now < until}
        return self._all_ended(
            [e for e, seq in self._seqs.items() if now >= self._by_seq[seq][e] or is_silent(e.worker)]
        )

    def _all_ended(self, endings: list[Ending]) -> bool:
        waited = len(self)
        for ending in endings:
            self.ended(ending)
        return len(self) < waited
