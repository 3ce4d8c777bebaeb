"""Whether a voter would serve badly as the leader: it is short of disk space, or far behind in applying the journal.

An *impaired* voter announces a low priority and campaigns late. As the leader, it hands over to a voter that is not
impaired. It votes like any other voter and can still win, so a cluster whose voters are all impaired has a leader.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field

from p2p.system.ids import Index

IMPAIRED_PRIORITY = -5_000  # below every configured priority, and above those of outbound-only and leaving voters
BEHIND_ENTRIES = 5_000  # more than the batches that a busy leader has in flight
BEHIND_SECONDS = 2.0

SHORT_OF_SPACE = "it is short of disk space"
BEHIND = "it is far behind in applying the journal"


@dataclass(slots=True)
class ApplyBacklog:
    """The committed entries that wait for the state machine. Their age reveals slow entries and a hung disk."""

    # The last index and the time of each request to apply. With more requests, the number of entries decides.
    _requests: deque[tuple[Index, float]] = field(default_factory=lambda: deque(maxlen=BEHIND_ENTRIES))

    def requested(self, upto: Index, now: float) -> None:
        self._requests.append((upto, now))

    def applied(self, upto: Index) -> None:
        while self._requests and self._requests[0][0] <= upto:
            self._requests.popleft()

    def is_long(self, unapplied_entries: int, now: float) -> bool:
        """`unapplied_entries` includes uncommitted ones, because a restarted voter does not know the commit index."""
        is_old = bool(self._requests) and now - self._requests[0][1] >= BEHIND_SECONDS
        return is_old or unapplied_entries > BEHIND_ENTRIES
