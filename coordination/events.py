"""Event types, and the bus that delivers events inside one node.

The state machine returns the events of jobs, and the leader's loops add those of nodes and daemons. The listeners are
`coordination.event_log`, ``GET /events`` and the dispatcher. The bus retains a bounded number of recent events. A slow
listener misses the oldest, and can find out how many, instead of slowing down the queue.

When a journal entry changes many jobs in the same way, it produces one *joined* event (`Event.also`), so the cost to a
listener is independent of the number of jobs. Outside the node, each job has its own numbered event.
"""

from __future__ import annotations

import logging
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from enum import StrEnum
from heapq import merge
from itertools import accumulate
from operator import itemgetter
from typing import Any, NamedTuple

log = logging.getLogger(__name__)


class EventType(StrEnum):
    """The names are public, and never change."""

    WORK_QUEUED = "WORK_QUEUED"
    WORK_CLAIMED = "WORK_CLAIMED"
    WORK_STARTED = "WORK_STARTED"
    WORK_COMPLETED = "WORK_COMPLETED"
    WORK_FAILED = "WORK_FAILED"
    WORK_RETRIED = "WORK_RETRIED"
    WORK_TIMEOUT = "WORK_TIMEOUT"
    WORK_RELEASED = "WORK_RELEASED"
    WORK_CANCELLED = "WORK_CANCELLED"
    WORK_STALLED = "WORK_STALLED"
    NODE_JOINED = "NODE_JOINED"
    NODE_SUSPECT = "NODE_SUSPECT"
    NODE_DEAD = "NODE_DEAD"
    NODE_LEFT = "NODE_LEFT"
    LEADER_ELECTED = "LEADER_ELECTED"
    LEADER_LOST = "LEADER_LOST"
    VOTER_ADDED = "VOTER_ADDED"
    VOTER_REMOVED = "VOTER_REMOVED"
    DAEMON_RESTARTED = "DAEMON_RESTARTED"
    DAEMON_FAILED = "DAEMON_FAILED"
    ALERT_RAISED = "ALERT_RAISED"
    ALERT_CLEARED = "ALERT_CLEARED"


OF_JOBS = frozenset(type for type in EventType if type.startswith("WORK_"))
WARNINGS = frozenset(
    {
        EventType.WORK_FAILED,
        EventType.WORK_RETRIED,
        EventType.WORK_TIMEOUT,
        EventType.WORK_STALLED,
        EventType.NODE_SUSPECT,
        EventType.NODE_DEAD,
        EventType.LEADER_LOST,
        EventType.DAEMON_RESTARTED,
        EventType.DAEMON_FAILED,
        EventType.ALERT_RAISED,
    }
)


class EventDoc(NamedTuple):
    """When an event is published, and the meaning of all its fields. A field described with "if" is optional."""

    when: str
    fields: dict[str, str]


_JOB = {"job": "job id", "kind": "job kind"}
_ATTEMPT = {**_JOB, "attempt": "attempt number", "worker": "node of the attempt"}
_FAILED = {
    **_ATTEMPT,
    "error": "error message",
    "exit_code": "exit code of the process, or null",
    "cause": "cause of the failure, as an identifier",
    "ran_ms": "run time in milliseconds, if the process started",
}
_ALERT = {
    "alert": "alert name",
    "severity": "info, warning or critical",
    "message": "description of the problem",
    "source": "`operator`, or the check that raised the alert",
    "since": "time when the alert was raised, in unix seconds",
}
_BY_LEADER = {"leader": "the reporting leader, if the alert concerns the cluster"}

EVENTS: dict[EventType, EventDoc] = {
    EventType.WORK_QUEUED: EventDoc(
        "a job was submitted, created by its array, or retried manually",
        {
            **_JOB,
            "state": "pending, waiting, or cancelled (when a dependency has already failed)",
            "priority": "priority, if the job was just submitted",
            "reason": "reason, if the job was requeued",
        },
    ),
    EventType.WORK_CLAIMED: EventDoc(
        "a job was placed on a node, which starts a new attempt",
        {
            **_ATTEMPT,
            "timeout_ms": "run time limit in milliseconds, or 0 for no limit",
            "waited_ms": "time spent pending, in milliseconds",
            "workers": "nodes of all ranks, if the job is a gang",
        },
    ),
    EventType.WORK_STARTED: EventDoc(
        "the attempt's process started", {**_ATTEMPT, "started_ms": "start time on the worker, in unix milliseconds"}
    ),
    EventType.WORK_COMPLETED: EventDoc("a job completed successfully", {**_ATTEMPT, "ran_ms": _FAILED["ran_ms"]}),
    EventType.WORK_FAILED: EventDoc("a job failed and will not be retried", _FAILED),
    EventType.WORK_RETRIED: EventDoc(
        "an attempt failed, and the job will be retried",
        {
            **_FAILED,
            "backoff_seconds": "minimum delay before the retry",
            "renewed": "true if the attempt did not count, as after saving new work; otherwise absent",
        },
    ),
    EventType.WORK_TIMEOUT: EventDoc(
        "an attempt exceeded its time limit (WORK_RETRIED or WORK_FAILED follows)", _FAILED
    ),
    EventType.WORK_RELEASED: EventDoc(
        "a job returned to the queue without using up an attempt", {**_ATTEMPT, "reason": "explanation"}
    ),
    EventType.WORK_CANCELLED: EventDoc(
        "a job was cancelled, on request or because a dependency failed",
        {
            **_JOB,
            "reason": "explanation",
            "attempt": "latest attempt (0 for a job that was never placed), if cancelled on request",
            "worker": "node of that attempt or null, if cancelled on request",
        },
    ),
    EventType.WORK_STALLED: EventDoc(
        "a running attempt became inactive (published once per period of inactivity)",
        {**_ATTEMPT, "error": "description of the inactivity", "leader": "the reporting leader"},
    ),
    EventType.NODE_JOINED: EventDoc(
        "a node joined or rejoined the cluster",
        {"node": "node id", "version": "version, if the event is about the reporting node"},
    ),
    EventType.NODE_SUSPECT: EventDoc("a node stopped responding", {"node": "node id"}),
    EventType.NODE_DEAD: EventDoc("an unresponsive node was declared dead", {"node": "node id"}),
    EventType.NODE_LEFT: EventDoc("a node left the cluster gracefully", {"node": "node id"}),
    EventType.LEADER_ELECTED: EventDoc(
        "the reporting node learned of a new leader", {"node": "id of the leader", "term": "election term"}
    ),
    EventType.LEADER_LOST: EventDoc(
        "the reporting node lost its leader", {"term": "term of the last leader", "reason": "how the loss was detected"}
    ),
    EventType.VOTER_ADDED: EventDoc("a node became a voter", {"node": "node id"}),
    EventType.VOTER_REMOVED: EventDoc("a node stopped being a voter", {"node": "node id"}),
    EventType.DAEMON_RESTARTED: EventDoc(
        "a background loop was restarted", {"daemon": "name of the loop", "reason": "its last error, or `by hand`"}
    ),
    EventType.DAEMON_FAILED: EventDoc(
        "a background loop crashed repeatedly and will not be restarted",
        {"daemon": "name of the loop", "error": "its last error"},
    ),
    EventType.ALERT_RAISED: EventDoc(
        "an alert was raised, or its severity increased",
        {**_ALERT, "was": "previous severity, if the severity increased", **_BY_LEADER},
    ),
    EventType.ALERT_CLEARED: EventDoc(
        "an active alert was cleared", {**_ALERT, "message": "how long it was active, and about what", **_BY_LEADER}
    ),
}


class Event(NamedTuple):
    """An event. `at_ms` is in unix milliseconds. `fields` are JSON values, with `job` first if present. `entry` is the
    index of the journal entry that caused the event (the same on every voter), or 0. `also` lists further jobs that the
    event applies to."""

    type: EventType
    at_ms: int
    fields: dict[str, Any]
    entry: int = 0
    also: Sequence[str] = ()

    @property
    def many(self) -> int:
        """The number of single events that this one represents."""
        return 1 + len(self.also)

    @property
    def jobs(self) -> tuple[str, ...]:
        """The ids of the affected jobs. Valid only for job events."""
        return (self.fields["job"], *self.also)

    def each(self) -> list[Event]:
        """Expands a joined event into one event per job."""
        if not self.also:
            return [self]
        return [Event(self.type, self.at_ms, {**self.fields, "job": job}, self.entry) for job in self.jobs]

    def as_json(self) -> dict[str, Any]:
        """``{"event", "at" (unix seconds), …fields}``."""
        return {"event": str(self.type), "at": self.at_ms / 1000, **self.fields}

    @classmethod
    def parse(cls, body: dict[str, Any]) -> Event:
        """Parses the output of `as_json`. Raises KeyError, TypeError or ValueError if `body` is invalid."""
        fields = {name: value for name, value in body.items() if name not in ("event", "at")}
        return cls(EventType(body["event"]), round(body["at"] * 1000), fields)


Listener = Callable[[list[tuple[int, Event]]], None]


class EventBus:
    """Delivers batches of numbered events to listeners, in order. Thread-safe. Listeners must not block.

    A batch has reached every listener when `publish` returns. The exception is a batch that a listener publishes, which
    is delivered after the current one. A listener's exception is logged and does not affect the others.

    Job events are retained separately from all other events, so that a thousand failed jobs do not evict the death of
    the node that caused them.
    """

    TAIL = 2_000  # events of jobs
    OTHERS = 500

    def __init__(self, *, first: int = 1) -> None:
        """`first` is the number of the first event. A node uses its start time in unix microseconds, so numbers
        increase across restarts, and a listener that reconnects gets each new event exactly once."""
        self._lock = threading.Lock()
        self._delivery = threading.RLock()
        self._undelivered: deque[list[tuple[int, Event]]] = deque()
        self._delivering = False
        self._tail: deque[tuple[int, Event]] = deque()  # the oldest joined event may extend beyond TAIL
        self._in_tail = 0  # the number of events in `_tail`, with joined events expanded
        self._others: deque[tuple[int, Event]] = deque(maxlen=self.OTHERS)
        self._listeners: list[tuple[Listener, bool]] = []  # (listener, whether it accepts joined events)
        self._first = self._next = first

    def publish(self, events: Iterable[Event]) -> None:
        """Numbers the events and calls every listener with the batch."""
        events = list(events)
        if not events:
            return
        with self._delivery:
            with self._lock:
                *numbers, self._next = accumulate([event.many for event in events], initial=self._next)
                batch = list(zip(numbers, events, strict=True))
                self._remember(batch)
            self._undelivered.append(batch)
            if self._delivering:
                return
            self._delivering = True
            try:
                while self._undelivered:
                    self._deliver(self._undelivered.popleft())
            finally:
                self._delivering = False

    def _remember(self, batch: list[tuple[int, Event]]) -> None:
        for item in batch:
            if item[1].type in OF_JOBS:
                self._tail.append(item)
                self._in_tail += item[1].many
            else:
                self._others.append(item)
        while self._in_tail > self.TAIL and self._in_tail - (oldest := self._tail[0][1].many) >= self.TAIL:
            self._tail.popleft()
            self._in_tail -= oldest

    def _deliver(self, batch: list[tuple[int, Event]]) -> None:
        with self._lock:
            listeners = list(self._listeners)
        single = batch if all(joined for _, joined in listeners) else list(_one_by_one(batch))
        for listener, joined in listeners:
            try:
                listener(batch if joined else single)
            except Exception:
                log.exception("a listener failed on events %d to %d", batch[0][0], batch[-1][0])

    def subscribe(self, listener: Listener, *, joined: bool = False) -> Callable[[], None]:
        """Adds a listener, and returns a function that removes it. With `joined`, the listener receives joined events
        under the number of their first job. If any listener lacks `joined`, the publisher has to expand them."""
        with self._lock:
            self._listeners.append((listener, joined))

        def unsubscribe() -> None:
            with self._lock:
                if (listener, joined) in self._listeners:
                    self._listeners.remove((listener, joined))

        return unsubscribe

    def tail(self, after: int = 0) -> list[tuple[int, Event]]:
        """The retained events numbered above `after`, expanded and oldest first. An `after` in the future means that
        the clock was set back since an earlier run of this node, so all retained events are returned."""
        return self._since(after)[1]

    def forgotten(self, after: int) -> int:
        """The number of events of this run, numbered above `after`, that have been evicted."""
        published, remembered = self._since(after)
        return published - len(remembered)

    def _since(self, after: int) -> tuple[int, list[tuple[int, Event]]]:
        """The number of events published after `after`, and those of them that are retained."""
        with self._lock:
            begin = max(after + 1, self._first) if after < self._next else self._first
            published, others = self._next - begin, list(self._others)
            joined = [item for item in self._tail if item[0] + item[1].many > begin]
        of_jobs = list(_one_by_one(joined))[-self.TAIL :]
        return published, [item for item in merge(of_jobs, others, key=itemgetter(0)) if item[0] >= begin]


def _one_by_one(batch: Iterable[tuple[int, Event]]) -> Iterator[tuple[int, Event]]:
    for first, event in batch:
        yield from enumerate(event.each(), first)
