"""Starts the main processes of attempts, five at a time, on dedicated threads.

A thread that starts a process blocks until the child has called ``exec``. That takes longer than the rest of the
runner's work for a short job, and forever if the program is on a hung network disk. Meanwhile the event loop prepares
other starts and handles exits.

Decides when an attempt's process is started. ``supervisor.py`` handles the process from then on.
"""

from __future__ import annotations

import asyncio
import os
import resource
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from queue import SimpleQueue
from typing import NamedTuple

from p2p.runner.attempts import RunnerAttempt
from p2p.runner.spawn import PreparedStart, SpawnFailed
from p2p.system.exit_codes import NOT_RUNNABLE

THREADS = 5  # with fewer, a core may be idle while a process begins; more gain nothing
PREPARED_AT_ONCE = 128  # after this many, the event loop handles messages and exits
FEW = 48  # more starts are prepared when only this many are queued
LOW = 120  # this many remaining starts last while the node learns of exits and claims new jobs


class ChildExit(NamedTuple):
    """The exit of a child as ``wait4`` reports it, and its monotonic time."""

    status: int
    usage: resource.struct_rusage
    at: float


class StartOutcome(NamedTuple):
    """The result of a start. `pid` is None if there is no process, because of `failure` or because the attempt was
    stopped first. `death` is set if the process has already been reaped."""

    attempt: RunnerAttempt
    pid: int | None = None
    failure: SpawnFailed | None = None
    started_ms: int = 0
    death: ChildExit | None = None


class _Prepared(NamedTuple):
    attempt: RunnerAttempt
    start: PreparedStart
    refills: bool  # more starts are prepared after this one


# The prepared start; the pid, an error, or None if it was stopped; monotonic seconds before; unix ns after.
_Begun = tuple[_Prepared, int | Exception | None, float, int]


class Starts:
    """The queue of attempts to start. `prepare` is called with each attempt just before its start.
    `on_outcomes(urgent)` is called when `take` has outcomes; they are not urgent while other starts are queued. With
    `threads=0`, the event loop starts the processes."""

    def __init__(
        self, *, prepare: Callable[[RunnerAttempt], None], on_outcomes: Callable[[bool], None], threads: int = THREADS
    ) -> None:
        self._prepare, self._on_outcomes, self._threads = prepare, on_outcomes, threads
        self._loop = asyncio.get_running_loop()
        self._null_fd = os.open("/dev/null", os.O_RDWR | os.O_CLOEXEC)
        self._waiting: deque[RunnerAttempt] = deque()
        self._prepared: SimpleQueue[_Prepared] = SimpleQueue()
        self._begun: deque[_Begun] = deque()
        self._stopped: deque[StartOutcome] = deque()  # stopped before their start
        self._deaths: dict[int, ChildExit] = {}  # by pid, of children not yet matched to an attempt
        self.under_way = 0  # starts whose outcome has not been taken: their pids are not known yet
        for number in range(threads):
            threading.Thread(target=self._begin_all, name=f"start-{number}", daemon=True).start()

    def add(self, attempts: Iterable[RunnerAttempt]) -> None:
        self._waiting.extend(attempts)
        if self._prepared.qsize() <= FEW:
            self._prepare_some()

    def note_death(self, pid: int, status: int, usage: resource.struct_rusage) -> None:
        """An unknown child was reaped. It may have been started just now."""
        if self.under_way:
            self._deaths[pid] = ChildExit(status, usage, time.monotonic())

    def take(self) -> Iterator[StartOutcome]:
        while self._stopped:
            yield self._stopped.popleft()
        while self._begun:
            (attempt, _, _), result, began, started_ns = self._begun.popleft()
            self.under_way -= 1
            if isinstance(result, int):
                death = self._deaths.pop(result, None)
                if death is not None and death.at < began:
                    death = None  # of a process that had the same pid before
                yield StartOutcome(attempt, result, None, started_ns // 1_000_000, death)
            elif result is None or isinstance(result, SpawnFailed):
                yield StartOutcome(attempt, failure=result)
            else:
                yield StartOutcome(
                    attempt, failure=SpawnFailed(NOT_RUNNABLE, f"cannot run {attempt.command!r}: {result!r}")
                )
        if not self.under_way:
            self._deaths.clear()

    def _prepare_some(self) -> None:
        for left in reversed(range(min(PREPARED_AT_ONCE, len(self._waiting)))):
            attempt = self._waiting.popleft()
            if attempt.ending is not None:
                self._stopped.append(StartOutcome(attempt))
                continue
            self._prepare(attempt)
            self.under_way += 1
            assert attempt.spec is not None
            start = PreparedStart(attempt.spec, self._null_fd, attempt.masker, attempt.link, attempt.tag)
            prepared = _Prepared(attempt, start, left == FEW)
            if self._threads:
                self._prepared.put(prepared)
            else:
                self._begin(prepared)
        if self._stopped or (self._begun and not self._threads):
            self._loop.call_soon(self._announce, True)

    def _announce(self, urgent: bool) -> None:
        if self._prepared.qsize() <= FEW:
            self._prepare_some()
        self._on_outcomes(urgent)

    def _begin_all(self) -> None:
        while True:
            prepared = self._prepared.get()
            self._begin(prepared)
            # A memory cgroup has yet to be entered.
            urgent = self._prepared.empty() or prepared.attempt.group is not None or self._runs_low()
            if urgent or prepared.refills:
                self._loop.call_soon_threadsafe(self._announce, urgent)

    def _runs_low(self) -> bool:
        return len(self._begun) >= LOW and len(self._waiting) + self._prepared.qsize() <= LOW

    def _begin(self, prepared: _Prepared) -> None:
        began, result = time.monotonic(), None  # type: float, int | Exception | None
        if prepared.attempt.ending is None:
            try:
                result = prepared.start.begin()
            except Exception as error:  # any error fails the attempt, and the thread continues
                result = error
            prepared.attempt.stderr_start = prepared.start.stderr_start
        self._begun.append((prepared, result, began, time.time_ns()))
