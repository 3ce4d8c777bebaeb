"""The requests of ptrace(2) that a pause needs. All requests for one tracee must come from the same thread."""

from __future__ import annotations

import ctypes
import os
import platform
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from signal import SIGTRAP
from typing import NamedTuple

R10, R9, R8, RAX, RDX, RSI, RDI, ORIG_RAX, RIP, CS = 7, 8, 9, 10, 12, 13, 14, 15, 16, 17  # in `registers`
CS_64_BIT = 0x33
_PEEKDATA, _POKEUSER, _GETREGS, _SETREGS, _DETACH, _SYSCALL = 2, 6, 12, 13, 17, 24  # <linux/ptrace.h>
_SETOPTIONS, _GETSIGINFO, _SEIZE, _INTERRUPT = 0x4200, 0x4202, 0x4206, 0x4207
_O_TRACESYSGOOD, _O_EXITKILL = 1, 1 << 20
_EVENT_STOP = 128
_AT_CALL = SIGTRAP | 0x80
# The C library's setresuid and setresgid change all threads, so the system calls are made directly.
_SET_IDS = {"x86_64": (117, 119), "aarch64": (147, 149), "riscv64": (147, 149), "ppc64le": (164, 169)}

_libc = ctypes.CDLL(None, use_errno=True)
_libc.ptrace.argtypes, _libc.ptrace.restype = [ctypes.c_long] * 4, ctypes.c_long


class Stop(NamedTuple):
    """Why a tracee has stopped. After `interrupt`, no field is set."""

    signal: int = 0  # that it is about to receive
    is_at_call: bool = False  # it enters or leaves a system call, after `run_to_call`
    is_job_control: bool = False  # a signal such as SIGSTOP has stopped its process


def seize(thread: int) -> None:
    """Attaches to a thread without stopping it. Raises OSError."""
    _request(_SEIZE, thread)


def interrupt(thread: int) -> None:
    """Has a tracee stop before it runs any more of its own code. Raises OSError."""
    _request(_INTERRUPT, thread)


def held_signal(thread: int) -> int | None:
    """The signal that a stopped tracee was about to receive, or 0. None if it has not stopped, or has exited."""
    return None if (stop := stop_of(thread)) is None else stop.signal


def stop_of(thread: int) -> Stop | None:
    info = ctypes.create_string_buffer(128)  # siginfo_t
    try:
        _request(_GETSIGINFO, thread, 0, ctypes.addressof(info))
    except OSError:
        return None
    number, _, code = struct.unpack_from("iii", info)
    if code >> 8 == _EVENT_STOP:
        return Stop(is_job_control=number != SIGTRAP)
    return Stop(is_at_call=True) if (number, code) == (SIGTRAP, _AT_CALL) else Stop(number)


def run_to_call(thread: int) -> None:
    """Resumes a stopped tracee without its signal, until it enters or leaves a system call. If this thread dies before
    it has detached, the tracee is killed, so that it never continues with borrowed registers. Raises OSError."""
    _request(_SETOPTIONS, thread, 0, _O_TRACESYSGOOD | _O_EXITKILL)
    _request(_SYSCALL, thread)


def detach(thread: int, signal: int) -> None:
    """Resumes a stopped tracee, which then receives the `signal`. Raises OSError."""
    _request(_DETACH, thread, 0, signal)


def registers(thread: int) -> list[int]:
    """The `user_regs_struct` of a stopped tracee on x86-64. Raises OSError."""
    words = (ctypes.c_long * 27)()
    _request(_GETREGS, thread, 0, ctypes.addressof(words))
    return list(words)


def set_registers(thread: int, values: list[int]) -> None:
    words = (ctypes.c_long * len(values))(*values)
    _request(_SETREGS, thread, 0, ctypes.addressof(words))


def set_register(thread: int, index: int, value: int) -> None:
    _request(_POKEUSER, thread, 8 * index, value)


def read_word(thread: int, address: int) -> int:
    return _request(_PEEKDATA, thread, address)


@contextmanager
def real_ids(uid: int, gid: int) -> Iterator[None]:
    """Changes the real ids of this thread, which must be root's. Without CAP_SYS_PTRACE, they must be the tracee's."""
    set_uids, set_gids = _SET_IDS[platform.machine()]
    own_uid, own_gid = os.getuid(), os.getgid()
    _libc.syscall(set_gids, gid, -1, -1)
    _libc.syscall(set_uids, uid, -1, -1)
    try:
        yield
    finally:
        _libc.syscall(set_uids, own_uid, -1, -1)
        _libc.syscall(set_gids, own_gid, -1, -1)


def _request(kind: int, thread: int, address: int = 0, data: int = 0) -> int:
    ctypes.set_errno(0)
    result: int = _libc.ptrace(kind, thread, address, data)
    if result == -1 and (code := ctypes.get_errno()):
        raise OSError(code, os.strerror(code))
    return result
