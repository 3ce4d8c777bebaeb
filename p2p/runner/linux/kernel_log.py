"""Reads OOM kills from ``/dev/kmsg``. Its pids are of the initial namespace, so most containers cannot use it."""

from __future__ import annotations

import os
import re
from typing import Self

PATH = "/dev/kmsg"
WRITE_SECONDS = 0.05  # the kernel kills first and logs afterwards
MAX_KILLS = 1_000  # remembered
_RECORD_BYTES = 8192
_FIRST_PID_NAMESPACE = "pid:[4026531836]"  # <linux/proc_ns.h>: PROC_PID_INIT_INO
# "Memory cgroup out of memory: Killed process 71 (python3) …" and "Out of memory: Killed process 71 …" (mm/oom_kill.c)
_KILLED = re.compile(rb"^\d+,\d+,(\d+),[^;]*;(Memory cgroup out of memory|Out of memory)[^:]*: Killed process (\d+) ")
_WORDS = {
    b"Memory cgroup out of memory": "the kernel's OOM killer killed it: its memory cgroup was full",
    b"Out of memory": "the kernel's OOM killer killed it: this machine was out of memory",
}


class KernelLog:
    """The kills that are logged after `open`."""

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._kills: dict[int, tuple[int, bytes]] = {}  # pid -> (microseconds after boot, which OOM killer)

    @classmethod
    def open(cls) -> Self | None:
        """None if the log cannot be read, or has the pids of another namespace."""
        try:
            if os.readlink("/proc/self/ns/pid") != _FIRST_PID_NAMESPACE:  # noqa: PTH115
                return None
            fd = os.open(PATH, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
            os.lseek(fd, 0, os.SEEK_END)
        except OSError:
            return None
        return cls(fd)

    def who_killed(self, pid: int, *, since_us: int) -> str:
        """Describes the OOM kill of `pid`, or returns "". Ignores kills before ``since_us``, as pids are reused."""
        self._read()
        at, by = self._kills.pop(pid, (0, b""))
        return _WORDS[by] if by and at >= since_us else ""

    def _read(self) -> None:
        while True:
            try:
                record = os.read(self._fd, _RECORD_BYTES)
            except BrokenPipeError:
                continue  # skip overwritten records
            except OSError:
                return  # no more records
            match = _KILLED.match(record)
            if match is not None:
                self._kills[int(match[3])] = (int(match[1]), match[2])
                if len(self._kills) > MAX_KILLS:
                    del self._kills[next(iter(self._kills))]
