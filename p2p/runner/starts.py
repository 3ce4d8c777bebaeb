"""Starts the main processes of attempts, five at a time, on threads of their own.

Who starts a process sleeps until it has begun its program: longer than the runner works for a short job, and for ever
if the program lies on a network disk that hangs. Meanwhile the event loop prepares others, and handles those that end.

Decides: when an attempt's process is started. Does not decide: what becomes of it (``supervisor.py``).
"""

from __future__ import annotations

import asyncio
import os
import resource
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from p2p.runner.attempts import Attempt
from p2p.runner.spare import SpareFolder
from p2p.runner.spawn import NOT_RUNNABLE, SpawnFailed, Start
from p2p.runner.warm_queue import WarmQueue

THREADS = 5  # with fewer, a core may be idle while a process begins; more gain nothing
PREPARED_AT_ONCE = 128  # then the event loop handles messages, and all that have ended since
FEW = 48  # prepared ones: it is time for more
LOW = 120  # starts that are left: they last while the node hears of ends, and gets jobs in their place


class Death(NamedTuple):
    """The end of a child, as ``wait4`` tells it, and when that was (monotonic)."""

    status: int
    usage: resource.struct_rusage
    at: float


class Outcome(NamedTuple):
    """What became of a start. `pid`: None if there is no process, because of `failure`, or because the attempt had been
    stopped before. `death`: it has been reaped already."""

    attempt: Attempt
    pid: int | None = None
    failure: SpawnFailed | None = None
    started_ms: int = 0
    death: Death | None = None


class _Prepared(NamedTuple):
    attempt: Attempt
    start: Start
    refills: bool  # after it, it is time to prepare more


# What was prepared; the pid, why there is none, or None if it was stopped; monotonic seconds before; unix ns after.
_Begun = tuple[_Prepared, int | Exception | None, float, int]


class Starts:
    """Attempts wait here until they are started. `prepare` is called with each just before. `told` is called when there
    are outcomes to be taken, with whether that is urgent: it is not while there are others to be started. Without
    `threads` the event loop itself starts them. With them, `spare` is renewed whenever the last one has begun."""

    def __init__(
        self,
        *,
        prepare: Callable[[Attempt], None],
        told: Callable[[bool], None],
        threads: int = THREADS,
        spare: SpareFolder | None = None,
    ) -> None:
        self._prepare, self._told, self._threads, self._spare = prepare, told, threads, spare
        self._loop = asyncio.get_running_loop()
        self._null_fd = os.open("/dev/null", os.O_RDWR | os.O_CLOEXEC)
        self._waiting: deque[Attempt] = deque()
        self._prepared: WarmQueue[_Prepared] = WarmQueue()
        self._begun: deque[_Begun] = deque()
        self._stopped: deque[Outcome] = deque()  # before it was their turn
        self._deaths: dict[int, Death] = {}  # by pid, of children that nobody knew
        self.under_way = 0  # starts whose outcome has not been taken: there may be a child that nobody knows yet
        for number in range(threads):
            threading.Thread(target=self._begin_all, name=f"start-{number}", daemon=True).start()

    def add(self, attempts: Iterable[Attempt]) -> None:
        self._waiting.extend(attempts)
        if len(self._prepared) <= FEW:
            self._prepare_some()

    def note_death(self, pid: int, status: int, usage: resource.struct_rusage) -> None:
        """An unknown child was reaped. It may have been started just now."""
        if self.under_way:
            self._deaths[pid] = Death(status, usage, time.monotonic())

    def take(self) -> Iterator[Outcome]:
        """The outcomes since the last call."""
        while self._stopped:
            yield self._stopped.popleft()
        while self._begun:
            (attempt, _, _), result, began, started_ns = self._begun.popleft()
            self.under_way -= 1
            if isinstance(result, int):
                death = self._deaths.pop(result, None)
                if death is not None and death.at < began:
                    death = None  # of a process that had the same pid before
                yield Outcome(attempt, result, None, started_ns // 1_000_000, death)
            elif result is None or isinstance(result, SpawnFailed):
                yield Outcome(attempt, failure=result)
            else:
                yield Outcome(attempt, failure=SpawnFailed(NOT_RUNNABLE, f"cannot run {attempt.command!r}: {result!r}"))
        if not self.under_way:
            self._deaths.clear()

    def _prepare_some(self) -> None:
        for left in reversed(range(min(PREPARED_AT_ONCE, len(self._waiting)))):
            attempt = self._waiting.popleft()
            if attempt.ending is not None:
                self._stopped.append(Outcome(attempt))
                continue
            self._prepare(attempt)
            self.under_way += 1
            assert attempt.spec is not None
            prepared = _Prepared(attempt, Start(attempt.spec, self._null_fd), left == FEW)
            if self._threads:
                self._prepared.put(prepared)
            else:
                self._begin(prepared)
        if self._stopped or (self._begun and not self._threads):
            self._loop.call_soon(self._on_told, True)

    def _on_told(self, urgent: bool) -> None:
        if len(self._prepared) <= FEW:
            self._prepare_some()
        self._told(urgent)

    def _begin_all(self) -> None:
        """Runs on each of the threads."""
        for prepared in self._prepared.take_all():
            spec = prepared.attempt.spec  # the event loop drops it once it knows of the start
            self._begin(prepared)
            # A memory cgroup has yet to be entered.
            urgent = not self._prepared or prepared.attempt.group is not None or self._runs_low()
            if urgent or prepared.refills:
                self._loop.call_soon_threadsafe(self._on_told, urgent)
            if self._spare and spec and not spec.bare and not self._prepared and not self._waiting:
                self._spare.renew(spec.folders)

    def _runs_low(self) -> bool:
        return len(self._begun) >= LOW and len(self._waiting) + len(self._prepared) <= LOW

    def _begin(self, prepared: _Prepared) -> None:
        began, result = time.monotonic(), None  # type: float, int | Exception | None
        if prepared.attempt.ending is None:
            try:
                result = prepared.start.begin(self._spare)
            except Exception as error:  # whatever it is, the attempt ends with it, and the thread goes on
                result = error
        self._begun.append((prepared, result, began, time.time_ns()))
