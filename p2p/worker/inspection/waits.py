"""Describes what an idle process is waiting for. Blocks.

``/proc/PID/task/TID/wchan`` names the kernel function in which a thread sleeps, and ``syscall`` identifies the file
involved. Both are only hints, and an unknown function is reported as "sleeps".
"""

from __future__ import annotations

import os
import platform
import re
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

CHILD = "child"  # the process only waits for its children
PATH_BYTES = 1_024
_WAITS: tuple[tuple[str, str, str], ...] = (
    # (pattern for the kernel function, kind, description)
    (r"wait_for_partner|fifo_open", "pipe", "waits for another process to open the other end of a pipe"),
    (r"pipe_read|pipe_wait", "pipe", "waits for data from a pipe"),
    (r"pipe_write", "pipe", "waits for another process to read from a full pipe"),
    (r"^do_wait|^kernel_wait", CHILD, "waits for its child to exit"),
    (r"locks_lock|flock|posix_lock|nlm", "file lock", "waits for a lock on a file, which another process holds"),
    (r"futex", "lock", "waits for a lock, or for another thread or process"),
    (r"nanosleep|nsleep", "pause", "sleeps on a timer, as `sleep` does"),
    (r"^nfs|^rpc_|cifs|smb|ceph|lustre|^ll_|^cl_", "network disk", "waits for a network file system"),
    (r"fuse|request_wait_answer", "network disk", "waits for a file system that another program provides (FUSE)"),
    (r"poll_schedule|ep_poll|do_select|do_poll|io_cqring", "input", "waits for input, or for a connection"),
    (r"accept|skb_|^unix_", "socket", "waits for the other end of a connection"),  # it listens, or is local
    (r"wait_woken|sk_wait|inet_|tcp_", "network", "waits for the other end of a connection"),
    (r"sigsuspend|sigtimedwait|^do_pause|sys_pause", "signal", "waits for a signal"),
    (r"do_signal_stop|ptrace_stop", "stopped", "is stopped"),
    (r"nvidia|^uvm|_nv\d+rm|os_acquire", "driver", "waits for the GPU's driver"),
)  # fmt: skip
_KNOWN = tuple((re.compile(pattern), kind, words) for pattern, kind, words in _WAITS)
# By system call number: which argument is a descriptor or a path. On other architectures no file is named.
_CALLS: dict[str, dict[int, tuple[str, int]]] = {
    "x86_64": {
        0: ("fd", 0), 1: ("fd", 0), 17: ("fd", 0), 18: ("fd", 0), 72: ("fd", 0), 73: ("fd", 0), 74: ("fd", 0),
        2: ("path", 0), 4: ("path", 0), 6: ("path", 0), 21: ("path", 0), 257: ("path", 1), 262: ("path", 1),
    },
    "aarch64": {
        63: ("fd", 0), 64: ("fd", 0), 67: ("fd", 0), 68: ("fd", 0), 25: ("fd", 0), 32: ("fd", 0), 82: ("fd", 0),
        56: ("path", 1), 48: ("path", 1), 79: ("path", 1),
    },
}  # fmt: skip
_HERE = _CALLS.get(platform.machine(), {})


class Wait(NamedTuple):
    """What a thread waits for: an identifier, a description, and the file if it is known."""

    kind: str = ""
    words: str = "sleeps"
    file: str = ""
    has_timeout: bool = False  # known only for a lock

    def __str__(self) -> str:
        return f"{self.words}: {self.file}" if self.file else self.words


def wait_of(pid: int, thread: int, *, disk: bool) -> Wait:
    """`disk` means that the thread is in uninterruptible sleep."""
    function = _read(f"/proc/{pid}/task/{thread}/wchan").decode(errors="replace")
    otherwise = ("disk", "waits for the disk") if disk else ("", "sleeps")
    kind, words = next(((kind, words) for known, kind, words in _KNOWN if known.search(function)), otherwise)
    call = _read(f"/proc/{pid}/task/{thread}/syscall").split()  # empty if permission is denied
    has_timeout = kind == "lock" and call[4:5] not in ([], [b"0x0"])  # the fourth argument of futex(2)
    return Wait(kind, words, "" if kind == CHILD else _file(pid, call), has_timeout)


def _file(pid: int, fields: list[bytes]) -> str:
    """The file of a system call, or "" if there is none."""
    if len(fields) < 3 or not fields[0].isdigit():
        return ""  # it runs, or is in no system call
    what, place = _HERE.get(int(fields[0]), ("", 0))
    if not what:
        return ""
    value = int(fields[1 + place], 16)
    if what == "path":
        return _text_at(pid, value)
    try:
        name = os.readlink(f"/proc/{pid}/fd/{value}")  # noqa: PTH115  (pathlib would resolve it no better)
    except OSError:
        return ""
    return name if name.startswith("/") else ""  # pipe:[4026] is not useful to a user


def _text_at(pid: int, address: int) -> str:
    """Reads a path from the memory of a process."""
    with suppress(OSError, OverflowError), Path(f"/proc/{pid}/mem").open("rb", buffering=0) as memory:
        # Stay within the page, because the next one may be unmapped.
        raw = os.pread(memory.fileno(), min(PATH_BYTES, 4_096 - address % 4_096), address)
        return raw.partition(b"\0")[0].decode(errors="replace")
    return ""


def _read(path: str) -> bytes:
    with suppress(OSError), Path(path).open("rb", buffering=0) as file:
        return os.read(file.fileno(), 4_096)
    return b""
