"""The end of processes that are not this one's children, as the kernel tells it."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

import psutil

from p2p.syscalls import ProcessHandle
from tests.support.patience import HUNG


def wait_ended(processes: Iterable[psutil.Process], *, seconds: float = HUNG) -> None:
    """Returns once none of them runs. That somebody has collected them is not waited for: the first process of a
    container may take seconds for that, or never do it."""
    until = time.monotonic() + seconds
    for process in processes:
        with contextlib.suppress(ProcessLookupError, psutil.NoSuchProcess), ProcessHandle(process.pid) as handle:
            if process.is_running():  # and the number is not another's by now
                assert handle.wait(max(until - time.monotonic(), 0)), f"it still runs: {process}"


def words_of(pid: int | str) -> bytes:
    """What a process was started with; nothing of one that has ended, also while it is looked at."""
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return b""


def kill_all(find: Callable[[], Sequence[psutil.Process]]) -> None:
    """Until `find` finds none: what is killed may have started another meanwhile."""
    while doomed := find():
        for process in doomed:
            with contextlib.suppress(psutil.Error):
                process.kill()
        wait_ended(doomed)
