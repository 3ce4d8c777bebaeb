"""Reads and writes the pipes of child processes without blocking the event loop."""

from __future__ import annotations

import asyncio
import fcntl
import os
from collections.abc import AsyncIterator, Callable
from contextlib import suppress

from p2p.worker.task_hosting.wire import CHUNK_BYTES

LARGE_BYTES = 512 << 10
TERMINAL_BYTES = 128 << 10  # more than the kernel buffers for a pseudo-terminal


async def chunks(pipe: int, finished: asyncio.Future[None]) -> AsyncIterator[bytes]:
    """Yields what is written to a pipe or a pseudo-terminal, and closes it at the end. Once `finished` is done, only
    one more pipeful is read, because a stray process may keep it open."""
    loop = asyncio.get_running_loop()
    os.set_blocking(pipe, False)
    left = TERMINAL_BYTES if os.isatty(pipe) else fcntl.fcntl(pipe, fcntl.F_GETPIPE_SZ)
    data = b""
    try:
        while left > 0:
            if len(data) == CHUNK_BYTES:  # there is probably more
                await asyncio.sleep(0)
            elif not finished.done():
                await _ready(pipe, loop.add_reader, loop.remove_reader, finished)
            try:
                data = os.read(pipe, CHUNK_BYTES)
            except BlockingIOError:
                data = b""
                if not finished.done():
                    continue
            except OSError:  # EIO is the end of a terminal's output
                data = b""
            if not data:
                return
            left -= len(data) if finished.done() else 0
            yield data
    finally:
        os.close(pipe)


async def write(pipe: int, data: bytes, finished: asyncio.Future[None] | None = None) -> None:
    """Writes to a non-blocking pipe, until `finished` is done. Raises BrokenPipeError."""
    loop = asyncio.get_running_loop()
    while data and not (finished and finished.done()):
        try:
            data = data[os.write(pipe, data) :]
        except BlockingIOError:
            await _ready(pipe, loop.add_writer, loop.remove_writer, finished or loop.create_future())


async def _ready(
    pipe: int, watch: Callable[..., None], unwatch: Callable[[int], object], finished: asyncio.Future[None]
) -> None:
    """Waits until the pipe is ready or `finished` is done. `asyncio.wait` would take one more iteration of the loop."""
    ready = asyncio.get_running_loop().create_future()

    def wake(_: object = None) -> None:
        if not ready.done():
            ready.set_result(None)

    watch(pipe, wake)
    finished.add_done_callback(wake)
    try:
        await ready
    finally:
        finished.remove_done_callback(wake)
        unwatch(pipe)


def enlarge(pipe: int) -> None:
    """With the default of 64 KB, two processes spend much of a copy waking each other."""
    with suppress(OSError):  # it is no pipe, or the user has too many large ones
        fcntl.fcntl(pipe, fcntl.F_SETPIPE_SZ, LARGE_BYTES)
