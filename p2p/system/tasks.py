"""Helpers for starting, repeating, cancelling and waking asyncio tasks, and for threads and programs that may hang."""

from __future__ import annotations

import asyncio
import os
import signal
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, NoReturn, TypeVar

T = TypeVar("T")

REAP_SECONDS = 5.0
LOOK_SECONDS = 0.25


def spawn(tasks: set[asyncio.Task[Any]], work: Coroutine[Any, Any, T], name: str | None = None) -> asyncio.Task[T]:
    """Starts a task and keeps it in `tasks` until it is done. The event loop holds only a weak reference."""
    task = asyncio.create_task(work, name=name)
    tasks.add(task)
    task.add_done_callback(tasks.discard)
    return task


async def cancel_all(tasks: Iterable[asyncio.Future[Any]]) -> None:
    """Cancels the tasks and waits until they are done. Their exceptions are not raised."""
    cancelled = list(tasks)
    for task in cancelled:
        task.cancel()
    await asyncio.gather(*cancelled, return_exceptions=True)


async def wait_for_event(event: asyncio.Event, seconds: float | None) -> bool:
    """Returns True when the event is set, or False after `seconds`."""
    try:
        # In Python 3.11, asyncio.wait_for loses a cancellation that coincides with the event.
        async with asyncio.timeout(seconds):
            await event.wait()
    except TimeoutError:
        return False
    return True


async def run_periodically(
    work: Callable[[], Awaitable[float | None]],
    seconds: float,
    *,
    wait_first: bool = False,
    wake: asyncio.Event | None = None,
) -> NoReturn:
    """Runs `work` again and again, with a pause of `seconds` after each run, until it raises or the task is cancelled.

    If `work` returns a number, the next pause has that length instead. `wait_first` adds a pause before the first run.
    Setting `wake` ends the current pause, or skips the next one if `work` is running.
    """

    async def pause(length: float) -> None:
        if wake is None:
            await asyncio.sleep(length)
        else:
            await wait_for_event(wake, length)
            wake.clear()

    if wait_first:
        await pause(seconds)
    while True:
        requested = await work()
        await pause(seconds if requested is None else requested)


async def wait_unless(work: asyncio.Future[Any], is_pointless: Callable[[], bool]) -> None:
    """Waits until `work` is done, or no longer worth waiting for. It is not cancelled."""
    while not work.done() and not is_pointless():
        await asyncio.wait([work], timeout=LOOK_SECONDS)


def start_thread(work: Callable[..., T], *arguments: Any, name: str = "blocking") -> Future[T]:
    """Runs `work` on a daemon thread, which does not keep the process from exiting."""
    future = Future[T]()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(work(*arguments))
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, name=name, daemon=True).start()
    return future


async def in_thread(work: Callable[..., T], *arguments: Any) -> T:
    """Like `asyncio.to_thread`, but if the caller is cancelled, the process can exit while the work continues."""
    return await asyncio.wrap_future(start_thread(work, *arguments))


async def kill_group(process: asyncio.subprocess.Process) -> None:
    """If a program that has its own session is still running, kills its process group and waits for it to exit."""
    if process.returncode is None:
        with suppress(ProcessLookupError):  # it has just exited
            os.killpg(process.pid, signal.SIGKILL)
        with suppress(TimeoutError):  # a process that is stuck in the kernel exits later
            async with asyncio.timeout(REAP_SECONDS):
                await process.wait()
