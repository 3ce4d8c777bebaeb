"""The queue of notices for one receiver. Decides which are sent and in what order. Does no I/O.

After an outage the receiver gets only what is still relevant: an alert that was raised and cleared meanwhile is not
sent at all. A notice that keeps failing is postponed, so that it does not block the others. When the queue is full, the
oldest notice is dropped.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from enum import Enum

from coordination.alert_catalogue import SHARED
from p2p.monitoring.alerting.delivery.notice import CLUSTER, AlertNotice

LIMIT = 1_000


class NoticeOutcome(Enum):
    """UNDELIVERED means that the notice certainly did not arrive and will not be retried."""

    DELIVERED = "delivered"
    UNDELIVERED = "undelivered"


class NoticeOutbox:
    """`settled` collects the notices that have left the queue, whatever their outcome."""

    def __init__(self, limit: int = LIMIT) -> None:
        self._limit = limit
        self._waiting: deque[AlertNotice] = deque()
        self._postponed: deque[AlertNotice] = deque()  # either all notices of an alert are here, or none
        self.current: AlertNotice | None = None  # being sent now
        self._undelivered: set[str] = set()  # active alerts that the receiver certainly has not seen
        self._maybe_delivered: set[str] = set()  # alerts that it may have seen without confirming them
        self.dropped = 0
        self.settled: list[AlertNotice] = []

    def __len__(self) -> int:
        return len(self._waiting) + len(self._postponed) + (self.current is not None)

    @property
    def postponed(self) -> int:
        return len(self._postponed)

    def put(self, notice: AlertNotice) -> None:
        """Adds a notice, unless there is no need to send it."""
        if notice.state == "cleared" and self._cancel_out(notice):
            return
        if notice.state == "standing" and self._holds(notice.key):
            self.settled.append(notice)
            return
        for older in self._of(notice.key, self._postponed):  # an alert's notices stay in order
            self._postponed.remove(older)
            self._waiting.append(older)
        self._waiting.append(notice)
        if len(self._waiting) + len(self._postponed) > self._limit:
            self.dropped += 1
            self._settle((self._postponed or self._waiting).popleft(), NoticeOutcome.UNDELIVERED)

    def begin(self) -> AlertNotice | None:
        assert self.current is None, "notices must be sent one at a time, in order"
        self.current = self._waiting.popleft() if self._waiting else None
        return self.current

    def end(self, outcome: NoticeOutcome) -> None:
        """Settles the notice that `begin` returned: it was delivered, or given up."""
        assert self.current is not None
        notice, self.current = self.current, None
        self._settle(notice, outcome)
        cleared = next((n for n in self._waiting if n.key == notice.key and n.state == "cleared"), None)
        if cleared is not None and notice.key in self._undelivered:
            self._undelivered.discard(notice.key)  # the alert was cleared while its first notice was failing
            self._waiting.remove(cleared)
            self.settled.append(cleared)
        elif notice.void:
            # The next leader sends this notice, so the receiver must get the clearing too.
            self._undelivered.discard(notice.key)

    def postpone(self, *, maybe_delivered: bool) -> None:
        """Postpones the current notice, and all others of the same alert, until `resume`."""
        assert self.current is not None
        notice, self.current = self.current, None
        if maybe_delivered and notice.begins:
            self._maybe_delivered.add(notice.key)
        later = self._of(notice.key, self._waiting)
        for message in later:
            self._waiting.remove(message)
        self._postponed.append(notice)
        for message in later:
            if message.state != "cleared" or not self._cancel_out(message):
                self._postponed.append(message)

    def resume(self, *, just_one: bool = False) -> None:
        """Makes the postponed notices the next to send; with `just_one`, only those of the oldest alert."""
        called = [notice for notice in self._postponed if not just_one or notice.key == self._postponed[0].key]
        for notice in called:
            self._postponed.remove(notice)
        self._waiting.extendleft(reversed(called))

    def void_cluster_alerts(self) -> None:
        """Drops the notices of active cluster alerts, which the next leader sends. Only this node has the clearings."""
        for queue in (self._waiting, self._postponed, [self.current] if self.current is not None else []):
            for notice in [message for message in queue if message.source in SHARED and message.state != "cleared"]:
                notice.void = True
                if notice is not self.current:
                    queue.remove(notice)
        for keys in (self._undelivered, self._maybe_delivered):
            keys -= {key for key in keys if key.startswith(CLUSTER)}

    def put_back(self) -> None:
        """Keeps the notice that `begin` returned for the next start of this node."""
        if self.current is not None:
            self._waiting.appendleft(self.current)
            self.current = None

    def _settle(self, notice: AlertNotice, outcome: NoticeOutcome) -> None:
        if outcome is NoticeOutcome.DELIVERED:
            self._undelivered.discard(notice.key)
        elif notice.begins and notice.key not in self._maybe_delivered:
            self._undelivered.add(notice.key)
        self._maybe_delivered.discard(notice.key)
        self.settled.append(notice)

    def _cancel_out(self, cleared: AlertNotice) -> bool:
        """Whether a clearing need not be sent, because the raising was still queued or was never delivered."""
        queue = self._postponed if self._of(cleared.key, self._postponed) else self._waiting
        for last in reversed(self._of(cleared.key, queue)):
            if last.state == "cleared":
                break
            queue.remove(last)
            self.settled.append(last)  # reminders and escalations are obsolete
            if last.begins:
                self._undelivered.discard(cleared.key)
                if cleared.key in self._maybe_delivered:
                    self._maybe_delivered.discard(cleared.key)
                    return False
                self.settled.append(cleared)
                return True
        being_sent = self.current is not None and self.current.key == cleared.key
        if cleared.key in self._undelivered and not being_sent:
            self._undelivered.discard(cleared.key)
            self.settled.append(cleared)
            return True
        return False

    def _holds(self, key: str) -> bool:
        held = (*self._postponed, *self._waiting, *([self.current] if self.current is not None else ()))
        return bool(self._of(key, held))

    @staticmethod
    def _of(key: str, notices: Iterable[AlertNotice]) -> list[AlertNotice]:
        return [notice for notice in notices if notice.key == key]
