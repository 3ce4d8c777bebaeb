"""Reads the log of one attempt of a job. After a lost connection it resumes at the next byte, through any node, so no
output is repeated and none is missed that the cluster still has."""

from __future__ import annotations

import http.client
import re
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from typing import Any
from urllib.parse import quote, urlencode

from coordination.causes import ended_before_start, was_lost
from coordination.errors import CoordinationError, NodeUnreachable, Refused
from coordination.http.connection import PAUSE_SECONDS, Connection, NotANode, concerns_another_node, is_transient
from coordination.http.endpoint import NETWORK_ERRORS, JsonObject, reason

SILENCE_SECONDS = 30.0  # after this long without a byte, reconnect to check that the node is still there
CHUNK_BYTES = 1 << 16
NOT_FOUND, RANGE_NOT_SATISFIABLE = 404, 416


class LogStream:
    """`query` has the parameters of ``GET /jobs/ID/logs``; None values are omitted. `warn` receives a message if part
    of the log is missing. `started` becomes true when a node first responds with the log. `cut_off` is true if
    the end of the log may have been lost with its node, and `was_truncated` if the log became shorter while it was
    read. `skipped_bytes` counts what the log's cap dropped between the requested offset and the last byte read.
    An attempt that never started its program may have no log, which is an error unless `skip_unstarted` is set."""

    def __init__(
        self,
        connection: Connection,
        job: str,
        warn: Callable[[str], None],
        *,
        skip_unstarted: bool = False,
        **query: Any,
    ) -> None:
        self._skip_unstarted = skip_unstarted
        self._connection, self._job, self._warn, self._query = connection, job, warn, query
        self.started = self.cut_off = self.was_truncated = self.is_at_end = self._rewound = False
        self.read_bytes = self.skipped_bytes = self.size_bytes = 0  # the size is that in the newest response
        self._prefetched: tuple[ExitStack, http.client.HTTPResponse] | None = None

    @property
    def attempt(self) -> int:
        """The attempt that is being read, or 0 if that is not known yet."""
        return int(self._query.get("attempt") or 0)

    def prefetch(self) -> None:
        """Send the first request of `read`, and leave the body on the socket. After an error, `read` sends it again."""
        with suppress(CoordinationError):
            self._prefetched = self._open()

    def read(self, on_failure: Callable[[CoordinationError], None]) -> Iterator[bytes]:
        """Yield the log in chunks, and an empty chunk whenever it has been idle. After a transient error, `on_failure`
        either waits before the next try or raises. Other errors are raised as by `Connection.request`."""
        while True:
            try:
                yield from self._read_once()
                self.is_at_end = True
                return
            except CoordinationError as error:
                if isinstance(error, Refused) and error.status == RANGE_NOT_SATISFIABLE and self.started:
                    self._query["offset"], self._rewound, self.was_truncated = 0, True, True
                    time.sleep(PAUSE_SECONDS)
                    continue
                job = self._record_after(error)
                wrote_nothing = job is not None and self._wrote_nothing(error, job)
                if wrote_nothing and self._skip_unstarted:
                    self.is_at_end = True
                    return
                if self._query.get("follow") and self.attempt and self._is_gone(error, job):
                    self.cut_off = True
                    if not wrote_nothing:
                        name = f"job {self._job}, attempt {self.attempt},"
                        self._warn(f"the rest of the log of {name} is unavailable because its node is unreachable")
                    return
                if wrote_nothing and isinstance(error, Refused) and error.status == NOT_FOUND:
                    detail = "there is no log, because the attempt ended before its program started"
                    raise Refused(NOT_FOUND, detail, field=error.field) from None
                if not is_transient(error):
                    raise
                on_failure(error)
            except TimeoutError:
                yield b""
            except NETWORK_ERRORS as error:
                on_failure(NodeUnreachable(f"the connection to {self._connection.url} was lost: {reason(error)}"))

    def _record_after(self, error: CoordinationError) -> JsonObject | None:
        """The job's record, if the error is that the attempt's node is unreachable or lacks the log."""
        is_missing = isinstance(error, Refused) and error.status == NOT_FOUND and error.field in ("attempt", "node")
        if is_missing or concerns_another_node(error):
            with suppress(CoordinationError):
                return self._connection.get(f"/jobs/{quote(self._job, safe='')}")
        return None

    def _wrote_nothing(self, error: CoordinationError, job: JsonObject) -> bool:
        """Whether the program never started. The stderr of a failed setup is worth reading all the same."""
        attempt = self.attempt or job["attempt"]
        if [row["state"] for row in job.get("history", ()) if row["attempt"] == attempt] == ["claimed", "cancelled"]:
            # A cancellation can overtake the report of a start, so the node must confirm that it has no log.
            return isinstance(error, Refused) and (error.status, error.field) == (NOT_FOUND, "attempt")
        cause = ended_before_start(job, attempt)
        return cause is not None and (cause, self._query["stream"]) != ("setup_failed", "stderr")

    def _is_gone(self, error: CoordinationError, job: JsonObject | None) -> bool:
        """Whether the attempt's node is unreachable and the job has stopped waiting for it."""
        if job and concerns_another_node(error):
            return job["attempt"] > self.attempt or (job["finished_at"] is not None and was_lost(job, self.attempt))
        return self.started and isinstance(error, Refused) and (error.status, error.field) == (NOT_FOUND, "node")

    def _open(self) -> tuple[ExitStack, http.client.HTTPResponse]:
        """A response, and the stack that closes it."""
        text = urlencode({name: value for name, value in self._query.items() if value is not None})
        path = f"/jobs/{quote(self._job, safe='')}/logs?{text}"
        stack = ExitStack()
        return stack, stack.enter_context(self._connection.stream(path, silence=SILENCE_SECONDS))

    def _read_once(self) -> Iterator[bytes]:
        query = self._query
        stack, response = self._prefetched or self._open()
        self._prefetched = None
        with stack:
            attempt, start = _number(response, "X-P2P-Attempt"), _number(response, "X-P2P-Log-Offset")
            if re.fullmatch(r"[0-9]{1,11}(\.[0-9]+)?", copied_at := response.headers.get("X-P2P-Log-Copied-At", "")):
                at = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(float(copied_at)))
                self._warn(
                    f"the log of job {self._job}, attempt {attempt}, is a copy from {at}; "
                    f"what was written on {response.headers.get('X-P2P-Node')} after that is missing"
                )
            elif "X-P2P-Log-Incomplete" in response.headers:
                self._warn(
                    f"the log of job {self._job}, attempt {attempt}, may be incomplete because its node was lost"
                )
            self.cut_off = bool(copied_at) or "X-P2P-Log-Incomplete" in response.headers
            if self.cut_off and self._rewound:
                return  # the remaining part has been read already
            self._rewound = False
            if query.get("offset") is not None and (skipped := start - query["offset"]) > 0:
                self.skipped_bytes += skipped
                where = "" if self.read_bytes else "the first "
                self._warn(f"{where}{skipped:,} bytes of the {query['stream']} of {self._job} were discarded")
            if "X-P2P-Log-Size" in response.headers:
                self.size_bytes = _number(response, "X-P2P-Log-Size")
            query.update(attempt=attempt or None, offset=start, tail=None)
            self.started = True
            while chunk := response.read1(CHUNK_BYTES):
                query["offset"] += len(chunk)
                self.read_bytes += len(chunk)
                if query.get("limit") is not None:
                    query["limit"] -= len(chunk)
                yield chunk
            if response.length:
                raise http.client.IncompleteRead(b"", response.length)


def _number(response: http.client.HTTPResponse, header: str) -> int:
    text = response.headers.get(header, "")
    if not (text.isascii() and text.isdigit() and len(text) < 20):
        raise NotANode(response.status, "the server is not a node of this kind: its response is not a log")
    return int(text)
