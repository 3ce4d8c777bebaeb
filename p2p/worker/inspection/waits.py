"""What a process that does nothing waits for, as the kernel tells it, in words for a person.

The kernel names the function in which each thread sleeps (``/proc/PID/task/TID/wchan``), and the system call that led
there (``syscall``), whose file is named where this user may look. Both are hints: a name that is not known here says
nothing, and then the process just sleeps. Decides the words only. Blocks.
"""

from __future__ import annotations

import os
import platform
import re
from typing import NamedTuple

CHILD = "child"  # the kind of a wait that only says: look at its children
PATH_BYTES = 1_024
_WAITS: tuple[tuple[str, str, str], ...] = (
    # (what the kernel's function contains, kind, words)
    (r"wait_for_partner|fifo_open", "pipe", "waits for somebody to open the other end of a pipe"),
    (r"pipe_read|pipe_wait", "pipe", "waits for data from a pipe"),
    (r"pipe_write", "pipe", "waits for somebody to read what it wrote to a pipe"),
    (r"^do_wait|^kernel_wait", CHILD, "waits for its child to end"),
    (r"locks_lock|flock|posix_lock|nlm", "file lock", "waits for a lock on a file, which another process holds"),
    (r"futex", "lock", "waits for a lock, or for another thread or process"),
    (r"nanosleep|nsleep", "pause", "pauses by itself, as `sleep` does"),
    (r"^nfs|^rpc_|cifs|smb|ceph|lustre|^ll_|^cl_", "network disk", "waits for a network file system"),
    (r"fuse|request_wait_answer", "network disk", "waits for a file system that another program provides (FUSE)"),
    (r"poll_schedule|ep_poll|do_select|do_poll|io_cqring", "input", "waits for input, or for a connection"),
    (r"wait_woken|sk_wait|skb_|inet_|tcp_|^unix_", "network", "waits for the other end of a connection"),
    (r"sigsuspend|sigtimedwait|^do_pause|sys_pause", "signal", "waits for a signal"),
    (r"do_signal_stop|ptrace_stop", "stopped", "is stopped"),
    (r"nvidia|^uvm|_nv\d+rm|os_acquire", "driver", "waits for the GPU's driver"),
)  # fmt: skip
_KNOWN = tuple((re.compile(pattern), kind, words) for pattern, kind, words in _WAITS)
# By number: where the arguments have a descriptor (fd) or a path. Other architectures do without names of files.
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
    """What a thread waits for: a word for programs, words for people, and the file in question if it is known."""

    kind: str = ""
    words: str = "sleeps"
    file: str = ""

    def __str__(self) -> str:
        return f"{self.words}: {self.file}" if self.file else self.words


def wait_of(pid: int, thread: int, *, disk: bool) -> Wait:
    """What this thread waits for. `disk`: it sleeps so that no signal wakes it, as for a disk."""
    function = _read(f"/proc/{pid}/task/{thread}/wchan").decode(errors="replace")
    otherwise = ("disk", "waits for the disk") if disk else ("", "sleeps")
    kind, words = next(((kind, words) for known, kind, words in _KNOWN if known.search(function)), otherwise)
    return Wait(kind, words, "" if kind == CHILD else _file(pid, thread))


def _file(pid: int, thread: int) -> str:
    """The file that its system call is about; "" if that is none, or this user may not know."""
    fields = _read(f"/proc/{pid}/task/{thread}/syscall").split()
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
    return name if name.startswith("/") else ""  # pipe:[4026] says nothing to a person


def _text_at(pid: int, address: int) -> str:
    """The name that a process has given to the kernel, out of its memory."""
    try:
        fd = os.open(f"/proc/{pid}/mem", os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return ""
    try:
        # Within its page: what follows may not be there.
        raw = os.pread(fd, min(PATH_BYTES, 4_096 - address % 4_096), address)
    except (OSError, OverflowError):
        return ""
    finally:
        os.close(fd)
    return raw.partition(b"\0")[0].decode(errors="replace")


def _read(path: str) -> bytes:
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return b""
    try:
        return os.read(fd, 4_096)
    except OSError:
        return b""
    finally:
        os.close(fd)
