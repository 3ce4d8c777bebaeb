"""Incremental readers for streaming responses: ``/events`` and followed logs."""

from __future__ import annotations

import contextlib
import http.client
import json
from collections.abc import Callable, Iterator
from typing import Any

from tests.support.nodes import NodeProcess
from tests.support.patience import HUNG

LIFE = ["WORK_QUEUED", "WORK_CLAIMED", "WORK_STARTED", "WORK_COMPLETED"]


class Stream:
    """One streaming response. A read that hangs fails the test. `events` holds the events read so far."""

    def __init__(self, node: NodeProcess, path: str, headers: dict[str, str] | None = None) -> None:
        self._connection = (
            http.client.HTTPConnection(node.host, node.port, timeout=HUNG)
            if node.tls is None
            else http.client.HTTPSConnection(node.host, node.port, timeout=HUNG, context=node.tls)
        )
        known = {"Authorization": f"Bearer {node.token}"} if node.token else {}
        try:
            self._connection.request("GET", path, headers=known | (headers or {}))
            self.response = self._connection.getresponse()
        except BaseException:
            self._connection.close()
            raise
        self.events: list[dict[str, Any]] = []
        self.numbers: list[int] = []

    def line(self) -> str:
        """The next line; empty at the end of the stream."""
        return self.response.readline().decode()

    def rest(self) -> str:
        return self.response.read().decode()

    def event(self) -> dict[str, Any]:
        """The next server-sent event."""
        fields: dict[str, str] = {}
        while (line := self.line()) != "\n" or not fields:
            assert line, "the stream ended"
            name, _, value = line.rstrip("\n").partition(": ")
            if name:
                fields[name] = value
        told: dict[str, Any] = json.loads(fields["data"])
        assert told["event"] == fields["event"]
        self.numbers.append(int(fields["id"]))
        self.events.append(told)
        return told

    def until(self, enough: Callable[[], object]) -> None:
        """Read events until `enough` returns true."""
        while not enough():
            self.event()

    def of(self, job: str) -> list[str]:
        """The names of the events received for this job."""
        return [event["event"] for event in self.events if event.get("job") == job]

    def until_ended(self, *jobs: str) -> None:
        self.until(lambda: all(self.of(job)[-1:] == ["WORK_COMPLETED"] for job in jobs))

    def close(self) -> None:
        self.response.close()
        self._connection.close()


@contextlib.contextmanager
def streaming(node: NodeProcess, path: str, headers: dict[str, str] | None = None) -> Iterator[Stream]:
    stream = Stream(node, path, headers)
    try:
        yield stream
    finally:
        stream.close()
