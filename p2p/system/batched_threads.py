"""A thread pool in which the calls of one turn of the event loop share a thread, and return together.

Threads that make many short system calls spend most of their time on passing the interpreter lock to each other.
Callers that resume together can also share their next request. No call waits longer than `BATCH_SECONDS` for the others
of its batch, so a call may block for any time, and even wait for another one.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, TypeVar

T = TypeVar("T")

BATCH_SECONDS = 0.05


class _Call(NamedTuple):
    work: Callable[[], Any]
    future: asyncio.Future[Any]


class BatchedThreads:
    """Use on the event loop."""

    def __init__(self, threads: int, name: str, batch_seconds: float = BATCH_SECONDS) -> None:
        self._pool = ThreadPoolExecutor(threads, thread_name_prefix=name)
        self._batch_seconds = batch_seconds
        self._gathered: list[_Call] = []
        self._unanswered: set[asyncio.Future[Any]] = set()
        self._is_stopped = False

    async def run(self, work: Callable[..., T], *arguments: Any) -> T:
        """Cancelling the caller skips the work, unless it has begun."""
        if self._is_stopped:
            raise RuntimeError("the threads have stopped")
        loop = asyncio.get_running_loop()
        future: asyncio.Future[T] = loop.create_future()
        if not self._gathered:
            loop.call_soon(self._start_batch)
        self._gathered.append(_Call(partial(work, *arguments), future))
        self._unanswered.add(future)
        try:
            return await future
        finally:
            self._unanswered.remove(future)

    async def stop(self) -> None:
        """Waits for the batches that have begun, and cancels the other calls."""
        self._is_stopped = True
        await asyncio.to_thread(self._pool.shutdown, cancel_futures=True)
        for future in self._unanswered:
            future.cancel()

    def _start_batch(self) -> None:
        calls, self._gathered = self._gathered, []
        _Batch(calls, self._submit).start(self._batch_seconds)

    def _submit(self, work: Callable[[], None]) -> None:
        if not self._is_stopped:
            self._pool.submit(work)


class _Batch:
    def __init__(self, calls: list[_Call], submit: Callable[[Callable[[], None]], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self._submit = submit
        self._waiting = deque(calls)
        self._finished: deque[tuple[asyncio.Future[Any], Any, BaseException | None]] = deque()
        self._deadline: asyncio.TimerHandle | None = None

    def start(self, seconds: float) -> None:
        if len(self._waiting) > 1:
            self._deadline = self._loop.call_later(seconds, self._split)
        try:
            self._submit(self._work)
        except RuntimeError as error:  # the system allows no further thread
            while (call := self._next()) is not None:
                self._finished.append((call.future, None, error))
            self._answer()

    def _next(self) -> _Call | None:
        try:
            return self._waiting.popleft()
        except IndexError:
            return None

    def _work(self) -> None:
        """Runs on a thread."""
        while (call := self._next()) is not None:
            if call.future.cancelled():
                continue
            try:
                self._finished.append((call.future, call.work(), None))
            except BaseException as error:
                self._finished.append((call.future, None, error))
        with suppress(RuntimeError):  # the loop has closed
            self._loop.call_soon_threadsafe(self._answer)

    def _split(self) -> None:
        """Gives each call that has not begun its own thread."""
        while (call := self._next()) is not None:
            _Batch([call], self._submit).start(0.0)
        self._answer()

    def _answer(self) -> None:
        if self._deadline is not None:
            self._deadline.cancel()
        while self._finished:
            future, result, error = self._finished.popleft()
            if future.cancelled():
                continue
            if error is None:
                future.set_result(result)
            elif isinstance(error, StopIteration):  # a future rejects it, which would leave the others unanswered
                future.set_exception(RuntimeError("a blocking call raised StopIteration"))
            else:
                future.set_exception(error)
