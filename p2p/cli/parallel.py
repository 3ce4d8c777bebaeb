"""Runs calls concurrently. A call that hangs delays neither the others nor the program's exit."""

from __future__ import annotations

import contextlib
import queue
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, TypeVar

from p2p.system.background import Background

THREADS = 24

T = TypeVar("T")


def prefetching(ask: Callable[[str], T], paths: Iterable[str]) -> Callable[[str], T]:
    """Request these paths concurrently, and return a replacement for `ask` that uses each response once. Code that
    reads them in sequence then waits for one round trip, and sees only the errors of the paths that it reads."""
    started = {path: Background(partial(ask, path)) for path in paths}

    def ask_or_wait(path: str) -> T:
        return started.pop(path).result() if path in started else ask(path)

    return ask_or_wait


def at_once(calls: Sequence[Callable[[], Any]], deadline: float, done: Callable[[], None] = lambda: None) -> list[Any]:
    """The results in call order, with None for a call that missed the deadline. Its daemon thread is left running."""
    todo: queue.SimpleQueue[tuple[int, Callable[[], Any]]] = queue.SimpleQueue()
    answers: list[Any] = [None] * len(calls)
    ended: queue.SimpleQueue[int] = queue.SimpleQueue()
    for index, call in enumerate(calls):
        todo.put((index, call))

    def work() -> None:
        with contextlib.suppress(queue.Empty):
            while True:
                index, call = todo.get_nowait()
                try:
                    answers[index] = call()
                finally:
                    ended.put(index)

    for _ in range(min(THREADS, len(calls))):
        threading.Thread(target=work, daemon=True).start()
    for _ in calls:
        try:
            ended.get(timeout=max(0.0, deadline - time.monotonic()))
        except queue.Empty:
            break
        done()
    return list(answers)
