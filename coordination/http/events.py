"""Reads ``/events``, a stream of server-sent events (WHATWG HTML §9.2), and resumes it after a lost connection."""

from __future__ import annotations

import http.client
import json
import time
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple
from urllib.parse import urlencode

from coordination.errors import CoordinationError
from coordination.http.connection import PAUSE_SECONDS, Connection, is_transient
from coordination.http.endpoint import NETWORK_ERRORS, Endpoint, JsonObject

REPLAYED = ": replayed"  # the comment that separates the events in a node's history from new ones
SILENCE_SECONDS = 40.0  # a node sends something at least every 15 s
CHUNK_BYTES, MAX_LINE_BYTES = 1 << 16, 1 << 20


class Event(NamedTuple):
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

    def history(self, *, silence: float, total: float | None = None) -> Iterator[Event]:
        """The events that the node has retained. Raises as `read` does, also if the stream is cut short."""
        return self._events(silence, total, until=REPLAYED)

    def read(self, *, silence: float) -> Iterator[Event]:
        """The events after the current position, until the connection closes. Raises as `Connection.stream` does, and
        TimeoutError after `silence` seconds without a complete line."""
        return self._events(silence, None, until=None)

    def _events(self, silence: float, total: float | None, until: str | None) -> Iterator[Event]:
        tried: list[Endpoint] = []

        def path(node: Endpoint) -> str:
            tried.append(node)
            return f"/events?{urlencode({**self._query, 'after': self._after if self._node in (None, node) else 0})}"

        with self._connection.stream(path, silence=silence, pinned=self._pinned) as response:
            if self._node not in (None, tried[-1]):
                self._after, self._skip = 0, {kind: (at, set(seen)) for kind, (at, seen) in self._latest.items()}
            self._node = tried[-1]
            for event in parse(lines(response, each=silence, total=total), until=until):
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


def follow_events(connection: Connection, query: Mapping[str, str]) -> Iterator[JsonObject]:
    """The events from now on, forever. Raises only errors that another try would not cure."""
    stream, started = EventStream(connection, query), False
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


def lines(response: http.client.HTTPResponse, *, each: float, total: float | None = None) -> Iterator[str]:
    """The lines of a stream as they arrive. Raises TimeoutError if one line takes longer than `each` seconds or all of
    them longer than `total`, even if single bytes keep arriving."""
    buffer, end = b"", None if total is None else time.monotonic() + total
    until = time.monotonic() + each
    while chunk := response.read1(CHUNK_BYTES):
        *found, buffer = (buffer + chunk).split(b"\n")
        for line in found:
            yield line.decode("utf-8", "replace").rstrip("\r")
        if found:
            until = time.monotonic() + each
        if len(buffer) > MAX_LINE_BYTES:
            raise http.client.LineTooLong("event")
        if time.monotonic() > min(until, end or until):
            raise TimeoutError


def parse(texts: Iterable[str], *, until: str | None = None) -> Iterator[Event]:
    """The events in these lines, skipping malformed ones. Stops at the comment `until`, and raises HTTPException if the
    lines run out first."""
    fields: dict[str, str] = {}
    for text in texts:
        if text == until:
            return
        if text:
            name, _, value = text.partition(":")
            fields[name] = value.removeprefix(" ")
            continue
        number, kind, data = fields.get("id", ""), fields.get("event", ""), fields.get("data", "")
        fields = {}
        try:
            body = json.loads(data)
        except ValueError:
            continue
        if isinstance(body, dict):
            yield Event(int(number) if number.isascii() and number.isdigit() else None, {"event": kind, **body})
    if until is not None:
        raise http.client.HTTPException("the stream closed too early")
