"""The life of a process that a node starts inside a job to serve one connection.

It stays until the last of its descendants has exited, as their subreaper. They therefore count as processes of the job
and end with it, even a daemon that has left its session and cleared its environment.
"""

from __future__ import annotations

import asyncio
import os
import socket
import sys
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

from p2p.runner.address import CONNECTED
from p2p.runner.containers.channel import address
from p2p.runner.linux.processes import children, peer_of
from p2p.worker.task_hosting import processes

INPUT_FILE = ".last-input"  # in the job's folder
LEFTOVER_SECONDS = 1.0  # between two checks for descendants
stopping = asyncio.Event()  # set when the job ends


def run(serve: Callable[[socket.socket], Coroutine[None, None, None]]) -> int:
    """Connects to the node at the address in the first argument, and serves that connection. Returns the exit code."""
    if sys.argv[1] == CONNECTED:
        connection = socket.socket(fileno=os.dup(0))
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    else:
        connection = socket.socket(socket.AF_UNIX)
        connection.connect(address(sys.argv[1]))
        if not peer_of(connection).is_trusted:
            return 1
    with suppress(KeyError, OSError):  # the job may have deleted it
        os.chdir(os.environ["PWD"])
    asyncio.run(_serve(serve, connection))
    return 0


async def _serve(serve: Callable[[socket.socket], Coroutine[None, None, None]], connection: socket.socket) -> None:
    processes.supervise(stopping, hang_up=True)
    serving = asyncio.create_task(serve(connection))
    try:
        await asyncio.wait([serving, asyncio.create_task(stopping.wait())], return_when=asyncio.FIRST_COMPLETED)
        while children():  # noqa: ASYNC110 - only a parent is notified of an exit
            await asyncio.sleep(processes.POLL_SECONDS if stopping.is_set() else LEFTOVER_SECONDS)
        await asyncio.wait([serving], timeout=LEFTOVER_SECONDS)  # for the exit code to reach the client
    finally:
        if serving.done():
            serving.result()


def note_input() -> None:
    """Records that a person is working in the job, which keeps an interactive job from being idle."""
    _touch(int(time.monotonic()))


@lru_cache(maxsize=1)
def _touch(second: int) -> None:
    """Runs at most once for each `second`."""
    with suppress(OSError):  # only an interactive job has the file
        os.utime(input_file())


def last_input() -> float:
    """The time of the latest `note_input` in this job, in unix seconds. The first call starts the recording."""
    with suppress(OSError):
        if not input_file().exists():
            input_file().touch()
        return input_file().stat().st_mtime
    return 0.0


def input_file() -> Path:
    return Path(os.environ.get("P2P_JOB_DIR", "/"), INPUT_FILE)
