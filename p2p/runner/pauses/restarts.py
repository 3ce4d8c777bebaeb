"""Has the kernel repeat a system call that a pause has interrupted.

Linux repeats most calls after a stop, but those below fail with EINTR (signal(7)). A repeated call starts its timeout
again, which would delay the timers of a program that handles EINTR. A call with a timeout is therefore repeated only
if that is short, and shorter than a recent interval between pauses, so that pauses cannot postpone it forever.

This works only on x86-64. On Arm, the result has already overwritten the call's first argument.
"""

from __future__ import annotations

import errno
import platform
from contextlib import suppress

from p2p.runner.pauses import ptrace
from p2p.runner.pauses.ptrace import CS, CS_64_BIT, ORIG_RAX, R10, RAX, RDX

LONGEST_TIMEOUT_SECONDS = 3.0
_IS_SUPPORTED = platform.machine() == "x86_64"
_ERESTARTNOHAND = 514  # the kernel repeats the call, or returns EINTR if a signal handler runs first
_SEMOP = 65
_MILLISECONDS = {232: R10, 281: R10}  # the timeouts of epoll_wait and epoll_pwait
_TIMESPEC = {128: RDX, 220: R10, 441: R10}  # those of rt_sigtimedwait, semtimedop and epoll_pwait2
CALLS = {_SEMOP, *_MILLISECONDS, *_TIMESPEC}


def arrange(thread: int, quiet_seconds: float) -> None:
    """Takes a stopped tracee, and the longest of the recent intervals between its pauses."""
    if not _IS_SUPPORTED:
        return
    with suppress(OSError):  # it was killed
        registers = ptrace.registers(thread)
        is_interrupted = registers[RAX] == -errno.EINTR and registers[ORIG_RAX] in CALLS
        if not is_interrupted or registers[CS] != CS_64_BIT:
            return
        timeout_seconds = _timeout_seconds(thread, registers)
        if timeout_seconds <= LONGEST_TIMEOUT_SECONDS and timeout_seconds < quiet_seconds:
            ptrace.set_register(thread, RAX, -_ERESTARTNOHAND)


def _timeout_seconds(thread: int, registers: list[int]) -> float:
    """Negative if the call has no timeout."""
    call = registers[ORIG_RAX]
    if call in _MILLISECONDS:
        milliseconds = registers[_MILLISECONDS[call]] & 0xFFFFFFFF
        return -1.0 if milliseconds >> 31 else milliseconds / 1000
    if call in _TIMESPEC and (address := registers[_TIMESPEC[call]]):
        return ptrace.read_word(thread, address) + ptrace.read_word(thread, address + 8) / 1e9
    return -1.0
