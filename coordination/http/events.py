"""Reads ``/events``, a stream of server-sent events (WHATWG HTML §9.2), and resumes it after a lost connection."""

from __future__ import annotations

import http.client
import json
import time
from collections import deque
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple
from urllib.parse import urlencode

from coordination.errors import CoordinationError
from coordination.http.connection import PAUSE_SECONDS, Connection, is_transient
from coordination.http.endpoint import NETWORK_ERRORS, Endpoint, JsonObject

REPLAYED = ": replayed"  # the comment that separates the events in a node's history from new ones
LOST = "LOST"  # the message that counts the events that a listener has missed
MOST_QUERY_CHARS = 6_000  # a node accepts request lines of 8,190 bytes, and common proxies about as many
SILENCE_SECONDS = 40.0  # a node sends something at least every 15 s
CHUNK_BYTES, MAX_LINE_BYTES = 1 << 16, 1 << 20


class StreamMessage(NamedTuple):
    """One message of the stream. A comment has its whole line as `name`."""

    name: str
    data: str = ""
    id: str = ""


class Parser:
    """Turns the bytes of a stream into messages. It does no I/O, so asynchronous readers use it too."""

    def __init__(self) -> None:
        self._rest = b""
        self._fields: dict[str, str] = {}

    def feed(self, chunk: bytes) -> Iterator[StreamMessage]:
        """The messages that this chunk completes. Raises ValueError for a line that is longer than any event."""
        *lines, self._rest = (self._rest + chunk).split(b"\n")
        for line in lines:
            text = line.decode("utf-8", "replace").rstrip("\r")
            name, _, value = text.partition(":")
            if name:
                self._fields[name] = value.removeprefix(" ")
            elif text:
                yield StreamMessage(text)
            else:
                fields, self._fields = self._fields, {}
                if "data" in fields:
                    yield StreamMessage(fields.get("event", ""), fields["data"], fields.get("id", ""))
        if len(self._rest) > MAX_LINE_BYTES:
            raise ValueError(f"a line is longer than {MAX_LINE_BYTES >> 20} MiB")


class StreamedEvent(NamedTuple):
    """`number` is specific to the node that sent the event. `body` has the event's type under ``"event"``."""

    number: int | None
    body: JsonObject


class EventStream:
    """A position in the stream of events. `query` filters them. With `after`, the stream starts after that event of the
    first node, and stays on that node.

    Each node numbers its events itself. After a failover, the stream therefore reads the new node's whole history and
    skips the events that are not newer than those already seen."""

    def __init__(self, connection: Connection, query: Mapping[str, str] | None = None, *, after: int = 0) -> None:
        self._connection, self._query, self._pinned = connection, query or {}, after > 0
        self._node: Endpoint | None = None
        self._after = after
        # The latest time, with the events seen at that time. Job events are stamped by the leader's clock and others by
        # each node's own, so the two are tracked separately.
        self._latest: dict[bool, tuple[float, set[str]]] = {}
        self._skip: dict[bool, tuple[float, set[str]]] = {}

    def history(self, *, silence: float, total: float | None = None) -> Iterator[StreamedEvent]:
        """The events that the node has retained. Raises as `read` does, also if the stream is cut short."""
        return self._events(silence, total, until=REPLAYED)

    def read(self, *, silence: float) -> Iterator[StreamedEvent]:
        """The events after the current position, until the connection closes. Raises as `Connection.stream` does, and
        TimeoutError after `silence` seconds without a complete message."""
        return self._events(silence, None, until=None)

    def _events(self, silence: float, total: float | None, until: str | None) -> Iterator[StreamedEvent]:
        tried: list[Endpoint] = []

        def path(node: Endpoint) -> str:
            tried.append(node)
            return f"/events?{urlencode({**self._query, 'after': self._after if self._node in (None, node) else 0})}"

        with self._connection.stream(path, silence=silence, pinned=self._pinned) as response:
            if self._node not in (None, tried[-1]):
                self._after, self._skip = 0, {kind: (at, set(seen)) for kind, (at, seen) in self._latest.items()}
            self._node = tried[-1]
            for event in events_in(messages(response, each=silence, total=total), until=until):
                self._after = self._after if event.number is None else event.number
                if self._is_new(event.body):
                    yield event

    def _is_new(self, body: JsonObject) -> bool:
        at, kind = body.get("at"), "job" in body
        if not isinstance(at, int | float):
            return True
        identity = json.dumps(body, sort_keys=True)
        skip_until, skipped = self._skip.get(kind, (0.0, set()))
        if at < skip_until or identity in skipped:
            return False
        if kind not in self._latest or at > self._latest[kind][0]:
            self._latest[kind] = (at, set())
        if at == self._latest[kind][0]:
            self._latest[kind][1].add(identity)
        return True


def follow_events(connection: Connection, jobs: Sequence[str] | None, group: str | None) -> Iterator[JsonObject]:
    """The events of these jobs and this group from now on, forever. Raises only errors that another try would not cure.
    The node filters the events, unless the ids do not fit into a request."""
    of_group = {} if group is None else {"group": group}
    query = of_group if jobs is None else {"jobs": ",".join(jobs), **of_group}
    if jobs is None or len(urlencode(query)) <= MOST_QUERY_CHARS:
        return _follow(EventStream(connection, query))
    ids, events = frozenset(jobs), _follow(EventStream(connection, of_group))
    return (event for event in events if event["event"] == LOST or is_about(event, ids))


def is_about(fields: Mapping[str, object], ids: Container[str]) -> bool:
    """Whether an event is about one of these jobs. An array's id selects its runs."""
    job = str(fields.get("job", ""))
    return job in ids or job.partition(".")[0] in ids


def _follow(stream: EventStream) -> Iterator[JsonObject]:
    started = False
    while True:
        try:
            if not started:
                deque(stream.history(silence=SILENCE_SECONDS), maxlen=0)  # establishes the position to resume from
                started = True
            yield from (event.body for event in stream.read(silence=SILENCE_SECONDS))
        except (CoordinationError, *NETWORK_ERRORS) as error:
            if isinstance(error, CoordinationError) and not is_transient(error):
                raise
        time.sleep(PAUSE_SECONDS)


def messages(response: http.client.HTTPResponse, *, each: float, total: float | None = None) -> Iterator[StreamMessage]:
    """The messages of a response as they arrive. Raises NETWORK_ERRORS, and TimeoutError if one message takes longer
    than `each` seconds or all of them longer than `total`, even if single bytes keep arriving."""
    parser, end = Parser(), None if total is None else time.monotonic() + total
    until = time.monotonic() + each
    while chunk := response.read1(CHUNK_BYTES):
        try:
            for message in parser.feed(chunk):
                yield message
                until = time.monotonic() + each
        except ValueError as error:
            raise http.client.HTTPException(str(error)) from None
        if time.monotonic() > min(until, end or until):
            raise TimeoutError


def events_in(stream: Iterable[StreamMessage], *, until: str | None = None) -> Iterator[StreamedEvent]:
    """The events in these messages, skipping malformed ones. Stops at the comment `until`, and raises HTTPException if
    the messages run out first."""
    for name, data, number in stream:
        if name == until:
            return
        try:
            body = json.loads(data)
        except ValueError:
            continue
        if isinstance(body, dict):
            yield StreamedEvent(int(number) if number.isascii() and number.isdigit() else None, {"event": name, **body})
    if until is not None:
        raise http.client.HTTPException("the stream closed too early")
