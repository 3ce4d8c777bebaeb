"""Writes events to ``coordination.log``, and job failures and stalls also to ``work_queue.log``.

A background thread formats and writes events in batches, so the queue only pays for appending them to a list. The files
rotate at 50 MB, five are kept, and several nodes may share them (`coordination.shared_log`). ``work_queue.log`` has one
JSON object per line. Its ordinary lines never contain the words stall, stuck or timeout, so a grep for those finds only
real problems.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import json
import logging
import os
import threading
from collections import deque
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from functools import lru_cache
from pathlib import Path
from typing import Any

from config.private_files import open_private
from coordination.events import WARNINGS, Event
from coordination.events import EventType as E
from coordination.shared_log import LogEnd, WrittenEvents

log = logging.getLogger(__name__)

ROTATE_BYTES = 50 << 20
KEPT = 5
MAX_WAITING = 200_000  # events; beyond it the oldest are dropped and counted
BATCH = 2_000  # events in one write
# The thread waits this long before a write. That batches events, and keeps the dozen system calls of a write from
# competing with the start of the job that caused them.
GATHER_SECONDS = 0.05
TROUBLES = frozenset({E.WORK_FAILED, E.WORK_RETRIED, E.WORK_TIMEOUT, E.WORK_STALLED})


class RotatingFile:
    """An append-only log file that is rotated to .1 … .5 when full. Only one thread may write."""

    def __init__(self, path: Path, *, limit: int = ROTATE_BYTES, kept: int = KEPT) -> None:
        self._path, self._limit, self._kept = path, limit, kept
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._open()

    def _open(self) -> None:
        # A buffer would retain data that did not fit on the disk.
        self._file = open(self._path, "ab", buffering=0, opener=open_private)  # noqa: SIM115 - see `close`
        status = os.fstat(self._file.fileno())
        self._inode, self._device = status.st_ino, os.major(status.st_dev)  # device 0: it may be on another machine

    def write(self, text: str) -> None:
        data = encoded(text)
        self.rotate_if_full(len(data), self.end())
        self.append(data)

    def end(self) -> LogEnd:
        """The current end of the file, which other nodes may also write and rotate. Recreates a deleted file."""
        try:
            status = self._path.stat()
        except FileNotFoundError:
            status = None
        if status is None or status.st_ino != self._inode:
            self._reopen()
            status = os.fstat(self._file.fileno())
        return LogEnd(status.st_ino, status.st_size)

    @contextlib.contextmanager
    def nfs_lock(self) -> Iterator[None]:
        """Locks the file if it may be remote. An NFS client sees the writes of other clients only after it takes the
        lock, and its own writes become visible when it releases the lock."""
        if self._device:
            yield
            return
        with contextlib.suppress(OSError):
            fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        try:
            yield
        finally:
            with contextlib.suppress(OSError):
                fcntl.flock(self._file, fcntl.LOCK_UN)

    def rotate_if_full(self, size: int, end: LogEnd) -> LogEnd:
        """Rotates the file if `size` more bytes would exceed the limit. Returns the position of the next write."""
        if not end.size or end.size + size <= self._limit:
            return end
        self._rotate()
        return self.end()

    def append(self, data: bytes) -> None:
        written = self._file.write(data)
        if written < len(data):
            half_line = written - data.rfind(b"\n", 0, written) - 1  # the next line must not be joined to it
            self.truncate(os.fstat(self._file.fileno()).st_size - half_line)
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(self._path))

    def truncate(self, size: int) -> None:
        """Removes everything after the first `size` bytes."""
        self._file.truncate(size)

    def _rotate(self) -> None:
        for n in range(self._kept - 1, 0, -1):
            older = Path(f"{self._path}.{n}")
            if older.exists():
                older.replace(f"{self._path}.{n + 1}")
        self._path.replace(f"{self._path}.1")
        self._reopen()

    def _reopen(self) -> None:
        self._file.close()
        self._open()

    def close(self) -> None:
        self._file.close()


def encoded(text: str) -> bytes:
    return text.encode("utf-8", "backslashreplace")


def line(event: Event) -> str:
    """``<ISO time> <LEVEL> <EVENT> key=value …``; a value with spaces or control characters is quoted as JSON. A joined
    event has a line for each job."""
    words = [_iso(event.at_ms), "WARNING" if event.type in WARNINGS else "INFO", event.type]
    for key, value in event.fields.items():
        if type(value) is int or (type(value) is str and value.isalnum()):  # the common case
            words.append(f"{key}={value}")
        elif value is not None:
            words.append(f"{key}={_plain(value)}")
    if not event.also:
        return " ".join(words) + "\n"
    before, after = " ".join([*words[:3], "job="]), " ".join(["", *words[4:]]) + "\n"
    jobs = event.jobs
    return before + (after + before).join(jobs if _is_plain("".join(jobs)) else map(_plain, jobs)) + after


@lru_cache(maxsize=16)
def _iso(ms: int) -> str:
    """ISO 8601 in UTC, with milliseconds. Events of one entry share it."""
    seconds, rest = divmod(ms, 1000)
    return f"{datetime.fromtimestamp(seconds, UTC).strftime('%Y-%m-%dT%H:%M:%S')}.{rest:03d}Z"


def _plain(value: Any) -> str:
    text = value if isinstance(value, str) else json.dumps(value)
    return text if _is_plain(text) else json.dumps(text)


def _is_plain(text: str) -> bool:
    return text.isprintable() and " " not in text and '"' not in text


def trouble(event: Event) -> str:
    """Formats a line of ``work_queue.log``. The runbook greps for ``"error": "…"``, so `error` has no double quotes and
    is cut to the outcome and the job's last line, where a Python traceback names the exception. The full text is then
    in ``detail``."""
    body = {"at": _iso(event.at_ms), "event": str(event.type), **event.fields}
    error = body.get("error")
    if isinstance(error, str) and (short := _short(error)) != error:
        body["error"], body["detail"] = short, error
    if event.type not in (E.WORK_TIMEOUT, E.WORK_STALLED) and body.get("cause") not in ("timeout", "no_sign_of_life"):
        body.pop("timeout_ms", None)
    return json.dumps(body) + "\n"


def _short(error: str) -> str:
    outcome, _, output = error.partition(": ")
    lines = output.strip().splitlines()
    return (f"{outcome}: {lines[-1].strip()}" if lines else error.strip()).replace('"', "'")


class SharedLog:
    """A log file that several nodes may write to. Each event of the queue is written only once."""

    def __init__(self, path: Path, format_event: Callable[[Event], str]) -> None:
        self._file, self._written, self._format_event = RotatingFile(path), WrittenEvents(path), format_event

    def write(self, cluster: str, events: list[Event]) -> None:
        with self._written.turn(), self._file.nfs_lock():
            end = self._file.end()
            complete = self._written.complete_size(end)
            if complete < end.size:
                self._file.truncate(complete)
            data = encoded("".join(self._written.new_lines(cluster, events, self._format_event)))
            if data:
                self._append(data, LogEnd(end.file, complete))

    def _append(self, data: bytes, end: LogEnd) -> None:
        end = self._file.rotate_if_full(len(data), end)
        self._written.record(end, len(data))
        try:
            self._file.append(data)
        except OSError:
            self._written.record(end, 0)  # the lines that fitted stay, and the rest are lost
            raise

    def close(self) -> None:
        self._file.close()
        self._written.close()


class EventLog:
    """An event listener that writes the logs in its own thread. `close` flushes pending events and stops the thread.
    `cluster` returns the cluster's id, which is needed because nodes of several clusters may share a folder."""

    def __init__(self, directory: Path, cluster: Callable[[], str] = lambda: "") -> None:
        self._cluster = cluster
        self._events = SharedLog(directory / "coordination.log", line)
        self._queue = SharedLog(directory / "work_queue.log", trouble)
        self._waiting: deque[Event] = deque()
        self._many = 0  # the number of waiting events, with joined events expanded
        self._wake = threading.Condition()
        self._closing = False
        self._gathers = False
        self.dropped = 0
        self._thread = threading.Thread(target=self._run, name="event-log", daemon=True)
        self._thread.start()

    def on_events(self, batch: list[tuple[int, Event]]) -> None:
        """Queues events from the EventBus, including joined ones. Never waits for the disk."""
        with self._wake:
            for _, event in batch:
                self._waiting.append(event)
                self._many += event.many
            while self._many > MAX_WAITING:
                self.dropped += self._take().many
            if not self._gathers:
                self._wake.notify()

    def _take(self) -> Event:
        event = self._waiting.popleft()
        self._many -= event.many
        return event

    def _run(self) -> None:
        while True:
            with self._wake:
                self._wake.wait_for(lambda: self._waiting or self._closing)
                if not self._waiting:
                    return
                if self._many < BATCH:
                    self._gathers = True
                    self._wake.wait_for(lambda: self._closing, GATHER_SECONDS)
                    self._gathers = False
                batch = self._next_batch()
            self._write(self._events, batch)
            self._write(self._queue, [single for event in batch if event.type in TROUBLES for single in event.each()])

    def _next_batch(self) -> list[Event]:
        """Takes up to `BATCH` events, plus the rest of the last journal entry, so that no entry is split."""
        waiting, left = self._waiting, self._many - BATCH
        batch = [self._take()]
        while waiting and (self._many > left or waiting[0].entry == batch[-1].entry != 0):
            batch.append(self._take())
        return batch

    def _write(self, log_: SharedLog, batch: list[Event]) -> None:
        if not batch:
            return
        try:
            log_.write(self._cluster(), batch)
        except OSError as error:
            log.error("cannot write an event log: %s", error)

    def close(self) -> None:
        with self._wake:
            self._closing = True
            self._wake.notify()
        self._thread.join()
        self._events.close()
        self._queue.close()
