"""Waiting for and killing processes that are not children of this one."""

from __future__ import annotations

import contextlib
import select
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

import psutil

from p2p.system.syscalls import ProcessHandle
from tests.support.patience import HUNG


def wait_ended(processes: Iterable[psutil.Process], *, seconds: float = HUNG) -> None:
    """Waits until all of the processes have exited. It does not wait for them to be reaped, which a container's init
    may do late or never."""
    until = time.monotonic() + seconds
    for process in processes:
        with contextlib.suppress(ProcessLookupError, psutil.NoSuchProcess), ProcessHandle(process.pid) as handle:
            if process.is_running():  # also checks that the pid was not reused
                assert handle.wait(max(until - time.monotonic(), 0)), f"still running: {process}"


def readable(descriptor: int, seconds: float | None) -> bool:
    """Waits until a read would not block. Unlike `select.select`, it accepts descriptors above 1023."""
    waiting = select.poll()
    waiting.register(descriptor, select.POLLIN)
    return bool(waiting.poll(None if seconds is None else 1000 * seconds))


def words_of(pid: int | str) -> bytes:
    """A process's command line, or empty bytes if it has exited."""
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return b""


def kill_all(find: Callable[[], Sequence[psutil.Process]]) -> None:
    """Kills processes until `find` returns none, since a killed process may have just started another."""
    while doomed := find():
        for process in doomed:
            with contextlib.suppress(psutil.Error):
                process.kill()
        wait_ended(doomed)
