"""Reads and writes the pipes of child processes without blocking the event loop."""

from __future__ import annotations

import asyncio
import fcntl
import os
from collections.abc import AsyncIterator

from p2p.steps.wire import CHUNK_BYTES


async def chunks(pipe: int, finished: asyncio.Future[None]) -> AsyncIterator[bytes]:
    """Yields what is written to the pipe, and closes it at the end. Once `finished` is done, only one more pipeful
    is read, because a stray process may keep it open."""
    loop = asyncio.get_running_loop()
    os.set_blocking(pipe, False)
    left = fcntl.fcntl(pipe, fcntl.F_GETPIPE_SZ)
    try:
        while left > 0:
            if not finished.done():
                readable = loop.create_future()
                loop.add_reader(pipe, settle, readable)
                try:
                    await asyncio.wait([readable, finished], return_when=asyncio.FIRST_COMPLETED)
                finally:
                    loop.remove_reader(pipe)
            try:
                data = os.read(pipe, CHUNK_BYTES)
            except BlockingIOError:
                data = b""
            if not data:
                return
            left -= len(data) if finished.done() else 0
            yield data
    finally:
        os.close(pipe)


async def write(pipe: int, data: bytes) -> None:
    """Writes to a non-blocking pipe. Raises BrokenPipeError."""
    loop = asyncio.get_running_loop()
    while data:
        try:
            data = data[os.write(pipe, data) :]
        except BlockingIOError:
            writable = loop.create_future()
            loop.add_writer(pipe, settle, writable)
            try:
                await writable
            finally:
                loop.remove_writer(pipe)


def settle(future: asyncio.Future[None]) -> None:
    """Completes the future, unless it is done."""
    if not future.done():
        future.set_result(None)
