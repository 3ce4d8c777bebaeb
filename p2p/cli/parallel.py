"""Runs calls concurrently with one deadline. A call that hangs delays neither the others nor the program's exit."""

from __future__ import annotations

import contextlib
import queue
import threading
import time
from collections.abc import Callable, Sequence
from typing import Any

THREADS = 24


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
