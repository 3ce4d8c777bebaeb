"""Deduplicates concurrent work by key. The work is cancelled when its last waiter is."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from functools import partial
from typing import Any, Generic, TypeVar

T = TypeVar("T")


@dataclass
class _Work(Generic[T]):
    task: asyncio.Task[T]
    waiting: int = 0  # 0 while it is being cancelled


class SharedWork(Generic[T]):
    def __init__(self) -> None:
        self._going: dict[str, _Work[T]] = {}

    def __contains__(self, key: str) -> bool:
        return key in self._going

    async def result(self, key: str, begin: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Joins the running work for `key`, or starts `begin`. The last cancelled caller waits for the work to stop."""
        work = self._going.get(key)
        if work is None or not work.waiting:
            task = asyncio.create_task(_after(work.task if work is not None else None, begin), name=f"shared-{key}")
            work = self._going[key] = _Work(task)
            task.add_done_callback(partial(self._forget, key, work))
        work.waiting += 1
        try:
            return await asyncio.shield(work.task)
        finally:
            work.waiting -= 1
            if not work.waiting and not work.task.done():
                work.task.cancel()
                await asyncio.wait([work.task])

    def _forget(self, key: str, work: _Work[T], task: asyncio.Task[T]) -> None:
        if not task.cancelled():
            task.exception()  # there may be no waiter left
        if self._going.get(key) is work:
            del self._going[key]


async def _after(before: asyncio.Task[T] | None, begin: Callable[[], Coroutine[Any, Any, T]]) -> T:
    if before is not None:
        await asyncio.wait([before])
    return await begin()
