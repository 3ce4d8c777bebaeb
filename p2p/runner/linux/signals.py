"""Receives the runner's signals through signalfd(2).

asyncio's handlers queue about 280 signals and drop the rest, so a SIGTERM could be lost when many jobs exit together.
"""

from __future__ import annotations

import asyncio
import ctypes
import os
import signal
import struct
from collections.abc import Callable

_HELD = (signal.SIGCHLD, signal.SIGTERM)
_RECORD = struct.Struct("I124x")  # signalfd_siginfo, which begins with the signal's number
_SignalSet = ctypes.c_uint64 * 16


def hold() -> None:
    """Blocks only these signals. Call this before starting threads, which inherit the mask. Jobs do not."""
    signal.pthread_sigmask(signal.SIG_SETMASK, _HELD)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # where it is ignored, the kernel keeps no exit status


def listen(*, on_sigchld: Callable[[], None], on_sigterm: Callable[[], None]) -> Callable[[bool], None]:
    """Has the event loop call the handlers, including for signals since `hold`. The returned function pauses and
    resumes delivery."""
    libc, held = ctypes.CDLL(None, use_errno=True), _SignalSet()
    for number in _HELD:
        libc.sigaddset(held, number)
    descriptor = libc.signalfd(-1, held, os.O_NONBLOCK | os.O_CLOEXEC)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), "signalfd")
    handlers = {signal.SIGCHLD: on_sigchld, signal.SIGTERM: on_sigterm}

    def read() -> None:
        (number,) = _RECORD.unpack(os.read(descriptor, _RECORD.size))
        handlers[number]()

    def set_listening(listens: bool) -> None:
        if listens:
            asyncio.get_running_loop().add_reader(descriptor, read)
        else:
            asyncio.get_running_loop().remove_reader(descriptor)

    set_listening(True)
    return set_listening
