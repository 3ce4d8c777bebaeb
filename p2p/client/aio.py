"""`AsyncClient`: `Client` for asyncio programs. It has the same methods, as coroutines."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from concurrent.futures import Future
from typing import Any, TypeVar

from p2p.client.client import Client, Futures, Named, all_of
from p2p.client.futures import Job, Map, Record

T = TypeVar("T")


class AsyncClient:
    """`Client` for asyncio programs, with the same arguments. `submit`, `map`, `job`, `wait`, `cancel` and `results`
    are coroutines, and `as_completed`, `logs` and `events` are asynchronous iterators. The attribute `client` has the
    other methods, which block. A `Job` and each of a map's `calls` can be awaited for its result.
    """

    def __init__(self, *arguments: Any, **named: Any) -> None:
        self.client = Client(*arguments, **named)

    async def submit(self, what: Any, /, *arguments: Any, **fields: Any) -> Job[Any]:
        return await asyncio.to_thread(self.client.submit, what, *arguments, **fields)

    async def map(self, function: Callable[..., T], *iterables: Iterable[Any], **named: Any) -> Map[T]:
        return await asyncio.to_thread(lambda: self.client.map(function, *iterables, **named))

    async def job(self, id: str) -> Any:
        return await asyncio.to_thread(self.client.job, id)

    async def wait(self, jobs: Futures[Any], timeout: float | None = None) -> None:
        """Like `Client.wait`, without occupying a thread. A timeout does not cancel the jobs."""
        async for _ in self.as_completed(jobs, timeout):
            pass

    async def as_completed(self, jobs: Futures[T], timeout: float | None = None) -> AsyncIterator[Future[T]]:
        """Like `Client.as_completed`, without occupying a thread."""
        ended: asyncio.Queue[Future[T]] = asyncio.Queue()
        loop, waited = asyncio.get_running_loop(), all_of(jobs)
        for future in waited:
            future.add_done_callback(lambda done: loop.is_closed() or loop.call_soon_threadsafe(ended.put_nowait, done))
        deadline = None if timeout is None else loop.time() + timeout
        for _ in waited:
            async with asyncio.timeout_at(deadline):
                future = await ended.get()
            yield future

    async def cancel(self, job: Named, reason: str = "operator") -> bool:
        return await asyncio.to_thread(self.client.cancel, job, reason)

    async def results(self, *jobs: Named, **options: Any) -> list[Record]:
        return await asyncio.to_thread(self.client.results, *jobs, **options)

    def logs(self, job: Named, *, stream: str = "stdout", follow: bool = False) -> AsyncIterator[str]:
        return _each(lambda: self.client.logs(job, stream=stream, follow=follow))

    def events(self, jobs: Iterable[Named] | None = None, *, group: str | None = None) -> AsyncIterator[Record]:
        return _each(lambda: self.client.events(jobs, group=group))


async def _each(make: Callable[[], Iterator[T]]) -> AsyncIterator[T]:
    """Iterates over a blocking iterator on a thread."""
    values = make()
    end: Any = object()
    while (value := await asyncio.to_thread(next, values, end)) is not end:
        yield value
