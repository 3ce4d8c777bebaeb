"""Keeps a pause from cutting a write to a pipe, a socket or a terminal.

A stop makes a waiting write return the bytes that it has written so far, and many programs ignore that count. A look
before the stop cannot rule this out, because the thread may start a write just after the look. The tracer therefore
examines each thread once it has stopped. When the pause ends, a thread whose write was cut writes the rest before it
runs any code of its own, and its call then returns the whole count (`CutWrite`).

That needs ptrace on x86-64, like `restarts`. Otherwise a process is not paused if it `is_writing`, which leaves the
moment after the look unprotected.
"""

from __future__ import annotations

import errno
import platform
import re
import signal
import socket
import stat
import threading
import time
from contextlib import suppress
from pathlib import Path

from p2p.runner.linux import processes
from p2p.runner.pauses import ptrace
from p2p.runner.pauses.ptrace import CS, CS_64_BIT, ORIG_RAX, R8, R9, R10, RAX, RDI, RDX, RIP, RSI
from p2p.system.job_user import acting_as_owner

WRITING = "it is writing to a pipe or socket"
CAN_CONTINUE = platform.machine() == "x86_64"
LOOKS, LOOK_SECONDS = 3, 0.002  # a process that feeds a slow reader is between two writes only briefly
_WRITE, _WRITEV, _SENDTO, _SENDMSG = _ON_X86 = (1, 20, 44, 46)
CALLS = {"x86_64": _ON_X86, "aarch64": (64, 66, 206, 211), "ppc64le": (4, 146, 335, 341)}.get(platform.machine(), ())
_WAITS_TO_WRITE = re.compile(r"pipe_write|sock_alloc_send|sk_stream_wait_memory|wait_woken")
_SYSCALL, _SYSCALL_BYTES = 0x050F, 2  # the instruction
_INTERRUPTED = (-errno.EINTR, -512)  # the second is ERESTARTSYS
_IGNORED_BY_DEFAULT = (signal.SIGCHLD, signal.SIGCONT, signal.SIGURG, signal.SIGWINCH)

_lock = threading.Lock()
_unfinished: dict[int, CutWrite] = {}  # by thread, of all pauses that this process has held


def is_writing(pid: int) -> bool:
    """Whether a thread of this process waits for a reader. Blocks for a few milliseconds."""
    with acting_as_owner(pid):
        for look in range(LOOKS):
            time.sleep(LOOK_SECONDS if look else 0.0)
            if any(_waits_for_reader(pid, thread) for thread in processes.live_threads(pid)):
                return True
    return False


def _waits_for_reader(pid: int, thread: int) -> bool:
    """A write to a disk sleeps in state D. Only an ancestor may be allowed to read the system call."""
    if (found := processes.read_stat(f"{pid}/task/{thread}")) is None or found.state != "S":
        return False
    if CALLS and (call := processes.system_call_of(pid, thread)) is not None:
        return call in CALLS
    with suppress(OSError):
        return _WAITS_TO_WRITE.search(Path(f"/proc/{pid}/task/{thread}/wchan").read_text()) is not None
    return False


def hold(thread: int) -> CutWrite | None:
    """If a thread is still finishing a write after an earlier pause, keeps it from returning until `release`."""
    with _lock:
        if (write := _unfinished.get(thread)) is not None:
            write.holds += 1
        return write


class CutWrite:
    """The rest of a write. Only the thread that traces the writer may call `find`, `begin` and `advance`."""

    def __init__(self, pid: int, thread: int, registers: list[int], buffers: list[tuple[int, int]]) -> None:
        self._path, self._thread = f"{pid}/task/{thread}", thread
        self._registers = registers  # as the thread will find them when its call returns
        self._buffers = buffers  # the addresses and lengths of all of the call's data
        self._written = registers[RAX]
        self._is_in_call = False
        self._is_over = False
        self.holds = 0  # by later pauses

    @classmethod
    def find(cls, pid: int, thread: int) -> CutWrite | None:
        """Takes a stopped tracee. The kernel itself repeats a write that had not written anything."""
        with suppress(OSError):  # it was killed
            if CAN_CONTINUE and _returns_from_write(thread, registers := ptrace.registers(thread)):
                write = cls(pid, thread, registers, _buffers(thread, registers))
                if write._rest() and not _is_file(f"/proc/{pid}/task/{thread}/fd/{registers[RDI] & 0xFFFFFFFF}"):
                    return write
        return None

    def begin(self) -> None:
        with _lock:
            _unfinished[self._thread] = self

    def release(self) -> None:
        with _lock:
            self.holds -= 1

    def advance(self) -> bool:
        """Returns whether the thread has been detached, or is gone. Does not block."""
        if not self._is_over and (stop := ptrace.stop_of(self._thread)) is not None:
            try:
                self._is_over = not self._resume(stop)
            except OSError:  # it was killed
                self._is_over = True
        with _lock:
            if self._is_over and not self.holds:
                with suppress(OSError):
                    self._return()
            found = processes.read_stat(self._path)
            is_traced = found and found.alive and processes.tracer_of(self._path) == threading.get_native_id()
            if not is_traced and _unfinished.get(self._thread) is self:
                del _unfinished[self._thread]
        return not is_traced

    def _resume(self, stop: ptrace.Stop) -> bool:
        """Lets the thread run until its next stop, unless the write would have ended here without the pause too."""
        if stop.is_at_call and not self._is_in_call:
            self._is_in_call = True
            ptrace.run_to_call(self._thread)
            return True
        if stop.is_at_call:
            result, self._is_in_call = ptrace.registers(self._thread)[RAX], False
            self._written += max(result, 0)
            if result <= 0 and result not in _INTERRUPTED:
                return False
        if not (rest := self._rest()) or stop.is_job_control or (stop.signal and not self._ignores(stop.signal)):
            return False
        ptrace.set_registers(self._thread, self._call_for(*rest))
        ptrace.run_to_call(self._thread)
        return True

    def _rest(self) -> tuple[int, int] | None:
        """The unwritten part of the first buffer that has one."""
        skipped = self._written
        for address, length in self._buffers:
            if skipped < length:
                return address + skipped, length - skipped
            skipped -= length
        return None

    def _call_for(self, address: int, length: int) -> list[int]:
        """A message's address and descriptors have gone with its first bytes."""
        call, registers = self._registers[ORIG_RAX], self._registers.copy()
        flags = {_SENDTO: registers[R10], _SENDMSG: registers[RDX]}.get(call)
        registers[RIP] -= _SYSCALL_BYTES
        registers[ORIG_RAX], registers[RAX] = -1, _WRITE if flags is None else _SENDTO
        registers[RSI], registers[RDX] = address, length
        registers[R10], registers[R8], registers[R9] = (flags or 0) & ~int(socket.MSG_FASTOPEN), 0, 0
        return registers

    def _ignores(self, number: int) -> bool:
        """Such a signal wakes only a traced thread."""
        masks = dict(re.findall(r"Sig(Ign|Cgt):\s*(\w+)", Path(f"/proc/{self._path}/status").read_text("latin-1")))
        is_ignored, is_caught = (int(masks[name], 16) >> (number - 1) & 1 for name in ("Ign", "Cgt"))
        return bool(is_ignored or (number in _IGNORED_BY_DEFAULT and not is_caught))

    def _return(self) -> None:
        self._registers[RAX] = self._written
        ptrace.set_registers(self._thread, self._registers)
        ptrace.detach(self._thread, ptrace.held_signal(self._thread) or 0)


def _returns_from_write(thread: int, registers: list[int]) -> bool:
    if registers[ORIG_RAX] not in _ON_X86 or registers[RAX] <= 0 or registers[CS] != CS_64_BIT:
        return False
    return ptrace.read_word(thread, registers[RIP] - 8) >> 48 & 0xFFFF == _SYSCALL  # ``int 0x80`` has other numbers


def _buffers(thread: int, registers: list[int]) -> list[tuple[int, int]]:
    """The kernel has accepted the call, so it has at most 1,024 buffers unless another thread has changed them."""
    start, count = registers[RSI], registers[RDX]
    if registers[ORIG_RAX] in (_WRITE, _SENDTO):
        return [(start, count)]
    if registers[ORIG_RAX] == _SENDMSG:
        start, count = ptrace.read_word(thread, start + 16), ptrace.read_word(thread, start + 24)  # in struct msghdr
    vectors = range(start, start + 16 * min(count, 1_024), 16)
    return [(ptrace.read_word(thread, at), ptrace.read_word(thread, at + 8)) for at in vectors]


def _is_file(descriptor: str) -> bool:
    """A short write to a file means that its disk is full."""
    with suppress(OSError):
        return stat.S_ISREG(Path(descriptor).stat().st_mode)
    return False
