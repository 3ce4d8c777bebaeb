"""A leader's replication state for one follower, after etcd-io/raft's ``tracker/progress.go``::

    probe ──(a match is acknowledged)──> replicate ──(rejected, or silent too long)──> probe
      └──── needs compacted entries ──> snapshot ──(installed)──> replicate

*probe* sends one batch at a time to find where the logs agree. *replicate* keeps up to `PIPELINE` batches in flight.
*snapshot* sends only heartbeats.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field

from p2p.raft.journal.log import NOTHING
from p2p.system.ids import Index, VoterId

PIPELINE = 4
BATCH_ENTRIES = 256
BATCH_BYTES = 1 << 20
ANSWERS = 200  # some twenty seconds of heartbeats
PROBE, REPLICATE, SNAPSHOT = "probe", "replicate", "snapshot"


@dataclass(slots=True, kw_only=True)
class Progress:
    """`match` is the last entry known to be on its disk, and `next` the next to send. Times are on the leader's
    clock."""

    voter: VoterId
    next: Index
    contact: float  # send time of the newest message that it replied to
    steady_since: float  # since when it has been continuously healthy and in contact
    match: Index = NOTHING
    state: str = PROBE
    acked_round: int = 0
    match_round: int = 0  # messages of later rounds were sent when `match` was known already
    under_way: deque[Index] = field(default_factory=deque)  # the last index of each batch in flight
    sent_at: float = float("-inf")  # when the oldest batch in flight was sent, or the last ack arrived
    fetching: bool = False
    offered: Index = NOTHING
    offered_at: float = float("-inf")
    answers: deque[float] = field(default_factory=lambda: deque(maxlen=ANSWERS))  # how long its newest replies took
    priority: int = 0
    ready: bool = False
    refused_round: int = 0  # rejections up to this round are stale
    regressed: bool = False  # it has lost acknowledged entries and must be replaced
    agrees: bool | None = None  # whether its state digests equal the leader's; None: not compared yet
    leaving_at: float | None = None  # a removed follower gets messages until then, to learn of its removal
    round_target: Index = NOTHING  # catching up is measured in rounds (Ongaro §4.2.1)
    round_began: float = 0.0
    round_seconds: float = float("inf")  # how long the last round of catching up took

    def answer_p99(self) -> float | None:
        """The 99th percentile of its reply times in seconds, or None with too few samples."""
        if len(self.answers) < ANSWERS // 4:
            return None
        return sorted(self.answers)[int(len(self.answers) * 0.99) - 1]

    def may_send(self) -> bool:
        if self.fetching or self.regressed:
            return False
        if self.state == REPLICATE:
            return len(self.under_way) < PIPELINE
        return self.state == PROBE and not self.under_way

    def sent(self, last: Index, now: float) -> None:
        if not self.under_way:
            self.sent_at = now
        self.under_way.append(last)
        if self.state == REPLICATE:
            self.next = Index(last + 1)

    def matched(self, match: Index, now: float, round_now: int) -> None:
        """Records that the follower has everything up to `match` on disk."""
        if match > self.match:
            self.match = match
            self.match_round = round_now
            self.sent_at = now
            self.next = max(self.next, Index(match + 1))
        if self.state == PROBE and match < (self.under_way[0] if self.under_way else self.next - 1):
            return  # a heartbeat reply; wait for the reply to the probe
        while self.under_way and self.under_way[0] <= match:
            self.under_way.popleft()
        if self.state != SNAPSHOT or match >= self.offered:
            if self.state != REPLICATE:
                self.under_way.clear()
                self.next = Index(self.match + 1)
            self.state = REPLICATE

    def lost(self) -> None:
        """Returns to probing because the batches in flight were probably lost."""
        self.probe_from(self.next if self.state == PROBE else Index(self.match + 1))

    def probe_from(self, next_index: Index) -> None:
        """Starts to look for where the logs agree, from `next_index` on."""
        self.state = PROBE
        self.fetching = False
        self.under_way.clear()
        self.next = max(next_index, Index(self.match + 1))
