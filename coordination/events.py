"""Events, which say under stable names what happened, and the bus that delivers them inside one node.

The state machine returns events; the leader's loops add those about nodes and daemons. Listeners are the event log
(`coordination.event_log`), ``GET /events`` and the dispatcher. The bus keeps a bounded number of the newest events. A
slow listener loses the oldest, and learns how many, so that it does not slow the queue down.

What an entry does alike to many jobs is one *joined* event (`Event.also`), so that it costs a listener the same for 500
jobs as for one. Outside the node there are no joined events: each job has its own, with a number of its own.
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
    """Released names never change."""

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
    """The documentation of an event: when it is published, and what each of its fields means. An event has no other
    fields than these; one whose text says "if" may be missing."""

    when: str
    fields: dict[str, str]


_JOB = {"job": "its id", "kind": "its kind"}
_ATTEMPT = {**_JOB, "attempt": "which attempt of it", "worker": "the node that has or had it"}
_FAILED = {
    **_ATTEMPT,
    "error": "what went wrong, in words",
    "exit_code": "of its process; null: it has none",
    "cause": "what went wrong, in a word",
    "ran_ms": "how long it ran, in milliseconds, if it did",
}
_ALERT = {
    "alert": "what it is called",
    "severity": "info, warning or critical",
    "message": "a sentence",
    "source": "who raised it: operator, or a part of the node",
    "since": "when it was raised, unix seconds",
}
_BY_LEADER = {"leader": "if it is about the cluster: the node that leads and tells it"}

EVENTS: dict[EventType, EventDoc] = {
    EventType.WORK_QUEUED: EventDoc(
        "a job was taken, its array made it, or somebody had it begin anew",
        {
            **_JOB,
            "state": "pending, waiting, or cancelled if what it depends on has failed already",
            "priority": "its priority, if it was submitted",
            "reason": "why it is here again, if it is",
        },
    ),
    EventType.WORK_CLAIMED: EventDoc(
        "a job was placed on a node: a new attempt",
        {
            **_ATTEMPT,
            "timeout_ms": "its running time may be this long; 0: for ever",
            "waited_ms": "how long it was pending",
            "workers": "if it is a gang: the nodes of all its members",
        },
    ),
    EventType.WORK_STARTED: EventDoc(
        "the attempt's process runs", {**_ATTEMPT, "started_ms": "since when, unix milliseconds, by its node's clock"}
    ),
    EventType.WORK_COMPLETED: EventDoc("a job is done", {**_ATTEMPT, "ran_ms": _FAILED["ran_ms"]}),
    EventType.WORK_FAILED: EventDoc("a job failed for good", _FAILED),
    EventType.WORK_RETRIED: EventDoc(
        "an attempt failed and another will follow", {**_FAILED, "backoff_seconds": "not before so many seconds"}
    ),
    EventType.WORK_TIMEOUT: EventDoc("an attempt ran longer than it may; WORK_RETRIED or WORK_FAILED follows", _FAILED),
    EventType.WORK_RELEASED: EventDoc(
        "a job was taken from its worker; no attempt is spent", {**_ATTEMPT, "reason": "why"}
    ),
    EventType.WORK_CANCELLED: EventDoc(
        "a job was cancelled, or what it depends on has failed",
        {
            **_JOB,
            "reason": "why",
            "attempt": "if somebody cancelled it: its newest attempt; 0: it was never placed",
            "worker": "if somebody cancelled it: the node that had it, or null",
        },
    ),
    EventType.WORK_STALLED: EventDoc(
        "an attempt in progress shows no life, once until it does",
        {**_ATTEMPT, "error": "how that is known, in words", "leader": "the node that leads and tells it"},
    ),
    EventType.NODE_JOINED: EventDoc(
        "a node is there, or there again", {"node": "its id", "version": "if it is the one that tells: what it runs"}
    ),
    EventType.NODE_SUSPECT: EventDoc("a node does not answer", {"node": "its id"}),
    EventType.NODE_DEAD: EventDoc("a node has not answered for long enough to be given up", {"node": "its id"}),
    EventType.NODE_LEFT: EventDoc("a node said that it goes", {"node": "its id"}),
    EventType.LEADER_ELECTED: EventDoc(
        "the node that tells knows of a new leader", {"node": "who leads", "term": "since which term"}
    ),
    EventType.LEADER_LOST: EventDoc(
        "the node that tells knows of no leader any more", {"term": "the last one's", "reason": "how that is known"}
    ),
    EventType.VOTER_ADDED: EventDoc("a node became a voter", {"node": "its id"}),
    EventType.VOTER_REMOVED: EventDoc("a node is no voter any more", {"node": "its id"}),
    EventType.DAEMON_RESTARTED: EventDoc(
        "a background loop was started again", {"daemon": "which", "reason": "what it died of, or: by hand"}
    ),
    EventType.DAEMON_FAILED: EventDoc(
        "a background loop died too often and stays down", {"daemon": "which", "error": "what it died of"}
    ),
    EventType.ALERT_RAISED: EventDoc(
        "an alert stands from now on, or is worse than it was",
        {**_ALERT, "was": "if it has grown worse: its severity until now", **_BY_LEADER},
    ),
    EventType.ALERT_CLEARED: EventDoc("an alert that stood is over", {**_ALERT, **_BY_LEADER}),
}


class Event(NamedTuple):
    """One event. `at_ms` is unix milliseconds; `fields` are JSON values, `job` first where there is one. `entry` is the
    index of the journal entry that caused it, the same on every copy of the queue; 0: no entry did. `also`: the
    jobs after ``fields["job"]`` of which it says the same."""

    type: EventType
    at_ms: int
    fields: dict[str, Any]
    entry: int = 0
    also: Sequence[str] = ()

    @property
    def many(self) -> int:
        """How many events it stands for."""
        return 1 + len(self.also)

    @property
    def jobs(self) -> tuple[str, ...]:
        """The jobs that it is about. Only for an event of a job."""
        return (self.fields["job"], *self.also)

    def each(self) -> list[Event]:
        """The events that it stands for."""
        if not self.also:
            return [self]
        return [Event(self.type, self.at_ms, {**self.fields, "job": job}, self.entry) for job in self.jobs]

    def as_json(self) -> dict[str, Any]:
        """``{"event", "at" (unix seconds), …fields}``."""
        return {"event": str(self.type), "at": self.at_ms / 1000, **self.fields}

    @classmethod
    def parse(cls, body: dict[str, Any]) -> Event:
        """The event that another node published, out of its `as_json`. Raises KeyError, TypeError or ValueError if
        `body` is no event."""
        fields = {name: value for name, value in body.items() if name not in ("event", "at")}
        return cls(EventType(body["event"]), round(body["at"] * 1000), fields)


Listener = Callable[[list[tuple[int, Event]]], None]


class EventBus:
    """Delivers batches of numbered events to listeners, in order. Thread-safe; listeners must not block.

    A batch has reached every listener when `publish` returns. Only if a listener itself publishes, its batch follows
    once all listeners have the batch before. An exception of a listener is logged and does not stop the others.

    Events of jobs and all others (of nodes, leaders, daemons, alerts) are remembered apart: a thousand jobs that fail
    do not make it forget the node that died before.
    """

    TAIL = 2_000  # events of jobs
    OTHERS = 500

    def __init__(self, *, first: int = 1) -> None:
        """`first` is the number of the first event. A node begins with the unix microsecond of its start, so that
        numbers grow over a restart: a listener that comes back with a number from before it gets all that is new, and
        nothing twice."""
        self._lock = threading.Lock()
        self._delivery = threading.RLock()
        self._undelivered: deque[list[tuple[int, Event]]] = deque()
        self._delivering = False
        self._tail: deque[tuple[int, Event]] = deque()  # joined, so the oldest may stand for more than are remembered
        self._in_tail = 0  # how many events those stand for
        self._others: deque[tuple[int, Event]] = deque(maxlen=self.OTHERS)
        self._listeners: list[tuple[Listener, bool]] = []  # each with whether it takes joined events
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
        """Adds a listener; the returned function removes it again. `joined`: it understands `Event.also`, and is given
        such an event with the number of its first job's. While a single listener does not, the publisher makes an event
        for each job."""
        with self._lock:
            self._listeners.append((listener, joined))

        def unsubscribe() -> None:
            with self._lock:
                if (listener, joined) in self._listeners:
                    self._listeners.remove((listener, joined))

        return unsubscribe

    def tail(self, after: int = 0) -> list[tuple[int, Event]]:
        """The remembered events numbered above `after`, oldest first, none of them joined. If `after` is a number that
        is yet to come, it is from an earlier run of this node, and the clock has been set back since: then all
        remembered events are new."""
        return self._since(after)[1]

    def forgotten(self, after: int) -> int:
        """How many events of this run numbered above `after` are not remembered any more."""
        published, remembered = self._since(after)
        return published - len(remembered)

    def _since(self, after: int) -> tuple[int, list[tuple[int, Event]]]:
        """How many events above this number there were, and those that are remembered."""
        with self._lock:
            begin = max(after + 1, self._first) if after < self._next else self._first
            published, others = self._next - begin, list(self._others)
            joined = [item for item in self._tail if item[0] + item[1].many > begin]
        of_jobs = list(_one_by_one(joined))[-self.TAIL :]
        return published, [item for item in merge(of_jobs, others, key=itemgetter(0)) if item[0] >= begin]


def _one_by_one(batch: Iterable[tuple[int, Event]]) -> Iterator[tuple[int, Event]]:
    for first, event in batch:
        yield from enumerate(event.each(), first)
