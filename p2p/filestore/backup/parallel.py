"""Makes several requests to a bucket at a time, on threads that cannot keep the process from exiting. Blocks."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from typing import TypeVar

from p2p.system.tasks import start_thread

T = TypeVar("T")
R = TypeVar("R")

PARALLEL = 8  # requests of one transfer


def in_parallel(
    work: Callable[[T], R], items: Iterable[T], most: int = PARALLEL, *, seconds: float | None = None
) -> Iterator[R]:
    """Like `map`, with several calls running at a time. Raises TimeoutError after `seconds` without a result."""
    running: deque[Future[R]] = deque()
    for item in items:
        running.append(start_thread(work, item))
        if len(running) >= most:
            yield running.popleft().result(seconds)
    while running:
        yield running.popleft().result(seconds)
