"""Wakes this process if it is suspended while it holds a pause, so that it can end the pause.

A suspended process runs no timer of its own, but a timer of the kernel can send it SIGCONT. The signal has no effect
on a process that runs.
"""

from __future__ import annotations

import ctypes
import signal
import struct
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache

AGAIN_NS = 100_000_000
_SIGEV_SIGNAL = 0  # <signal.h>


@contextmanager
def waking_after(seconds: float) -> Iterator[None]:
    """Does nothing where there are no such timers."""
    library, timer = _library(), ctypes.c_void_p()
    event = struct.pack("Pii", 0, signal.SIGCONT, _SIGEV_SIGNAL).ljust(64, b"\0")  # struct sigevent
    if library is None or library.timer_create(time.CLOCK_MONOTONIC, event, ctypes.byref(timer)) != 0:
        yield
        return
    try:
        times = struct.pack("4l", 0, AGAIN_NS, *divmod(max(int(seconds * 1e9), 1), 10**9))  # struct itimerspec
        library.timer_settime(timer, 0, times, None)
        yield
    finally:
        library.timer_delete(timer)


@cache
def _library() -> ctypes.CDLL | None:
    if hasattr(libc := ctypes.CDLL(None), "timer_create"):
        return libc
    try:
        return ctypes.CDLL("librt.so.1")  # before glibc 2.34
    except OSError:
        return None
