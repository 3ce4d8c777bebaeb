"""Recognizes a process that sleeps for a set time, as ``sleep`` and ``time.sleep`` do."""

from __future__ import annotations

import os
import platform
import struct
import time
from contextlib import suppress
from pathlib import Path

from p2p.runner.linux import processes

_NANOSLEEP, _CLOCK_NANOSLEEP, _SELECT = "nanosleep", "clock_nanosleep", "select"
_CALLS = {
    "x86_64": {b"35": _NANOSLEEP, b"230": _CLOCK_NANOSLEEP, b"23": _SELECT, b"270": _SELECT},
    "aarch64": {b"101": _NANOSLEEP, b"115": _CLOCK_NANOSLEEP, b"72": _SELECT},
}.get(platform.machine(), {})
_TIME_ARGUMENT = {_NANOSLEEP: 0, _CLOCK_NANOSLEEP: 2, _SELECT: 4}
_TIMER_ABSTIME = 1  # <time.h>


def wakes_within(pid: int, seconds: float) -> bool:
    """False if that cannot be read, which needs the permission to trace the process."""
    return any(_sleep_seconds(pid, thread) <= seconds for thread in processes.live_threads(pid))


def _sleep_seconds(pid: int, thread: int) -> float:
    """Before Python 3.11, ``time.sleep`` is a select(2) without descriptors."""
    with suppress(OSError, ValueError, IndexError, OverflowError, struct.error):
        number, *words = Path(f"/proc/{pid}/task/{thread}/syscall").read_bytes().split()
        call, arguments = _CALLS.get(number), [int(word, 16) for word in words]
        if call is not None and not (call == _SELECT and arguments[0]):
            with Path(f"/proc/{pid}/mem").open("rb", buffering=0) as memory:
                (seconds,) = struct.unpack("q", os.pread(memory.fileno(), 8, arguments[_TIME_ARGUMENT[call]]))
            is_absolute = call == _CLOCK_NANOSLEEP and arguments[1] & _TIMER_ABSTIME
            return float(seconds - time.clock_gettime(arguments[0]) if is_absolute else seconds)
    return float("inf")
