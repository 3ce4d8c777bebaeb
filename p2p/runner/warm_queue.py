"""A queue for several threads, in which the one that has worked last is woken first.

A `queue.SimpleQueue` wakes the thread that has slept longest, whose caches have gone cold, and on Python 3.11 a second
one for nothing.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Iterator
from queue import SimpleQueue
from typing import Generic, TypeVar

T = TypeVar("T")


class WarmQueue(Generic[T]):
    """Items are given out in their order. Its length is that of those for which no thread is free."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._items: deque[T] = deque()
        self._idle: list[SimpleQueue[T]] = []  # at each of them one thread waits; there are none while there are items

    def __len__(self) -> int:
        return len(self._items)

    def put(self, item: T) -> None:
        with self._lock:
            if self._idle:
                self._idle.pop().put(item)
            else:
                self._items.append(item)

    def take_all(self) -> Iterator[T]:
        """The items of one thread, for ever."""
        own: SimpleQueue[T] = SimpleQueue()
        while True:
            with self._lock:
                items = [self._items.popleft()] if self._items else []
                if not items:
                    self._idle.append(own)
            yield items.pop() if items else own.get()
