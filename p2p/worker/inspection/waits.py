"""Describes what an idle process is waiting for. Blocks.

``/proc/PID/task/TID/wchan`` names the kernel function in which a thread sleeps, and ``syscall`` identifies the file
involved. Both are only hints, and an unknown function is reported as "sleeps".
"""

from __future__ import annotations

import os
import platform
import re
import struct
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

CHILD = "child"  # the process only waits for its children
PATH_BYTES, MOST_POLLED = 1_024, 1 << 20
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
    (r"poll|do_select|io_cqring", "input", "waits for input, or for a connection"),
    (r"accept|skb_|^unix_", "socket", "waits for the other end of a connection"),  # it listens, or is local
    (r"wait_woken|sk_wait|inet_|tcp_", "network", "waits for the other end of a connection"),
    (r"sigsuspend|sigtimedwait|^do_pause|sys_pause", "signal", "waits for a signal"),
    (r"do_signal_stop|ptrace_stop", "stopped", "is stopped"),
    (r"nvidia|^uvm|_nv\d+rm|os_acquire", "driver", "waits for the GPU's driver"),
)  # fmt: skip
_KNOWN = tuple((re.compile(pattern), kind, words) for pattern, kind, words in _WAITS)
# System calls by their first argument: a descriptor, a path, a directory before a path, or the array of poll(2).
# On other architectures no file is named.
_CALLS: dict[str, dict[str, tuple[int, ...]]] = {
    "x86_64": {
        "fd": (0, 1, 17, 18, 19, 20, 42, 43, 44, 45, 46, 47, 72, 73, 74, 232, 281, 288, 441),
        "path": (2, 4, 6, 21), "at": (257, 262), "poll": (7, 271),
    },
    "aarch64": {
        "fd": (22, 25, 32, 63, 64, 65, 66, 67, 68, 82, 202, 203, 206, 207, 211, 212, 242, 441),
        "at": (48, 56, 79), "poll": (73,),
    },
}  # fmt: skip
_HERE = {b"%d" % call: what for what, calls in _CALLS.get(platform.machine(), {}).items() for call in calls}
_POLLED = struct.Struct("i4x")
_WATCHED = re.compile(rb"^tfd: *(\d+)", re.MULTILINE)  # in the fdinfo of an epoll instance


class ThreadWait(NamedTuple):
    """What a thread waits for: an identifier, a description, and the file if it is known."""

    kind: str = ""
    words: str = "sleeps"
    file: str = ""
    has_timeout: bool = False  # known only for a lock
    channels: frozenset[str] | None = None  # the descriptors on which it waits, as /proc names them; None if unknown

    @property
    def is_known(self) -> bool:
        """Whether its channels are known, or it is of a kind that has none."""
        return self.channels is not None or self.kind not in ("", "pipe", "input", "socket", "network")

    def __str__(self) -> str:
        return f"{self.words}: {self.file}" if self.file else self.words


PAUSED = ThreadWait("stopped", "is paused for a moment, while its files are copied")


def wait_of(pid: int, thread: int, *, disk: bool) -> ThreadWait:
    """`disk` means that the thread is in uninterruptible sleep."""
    function = _read(f"/proc/{pid}/task/{thread}/wchan").decode(errors="replace")
    otherwise = ("disk", "waits for the disk") if disk else ("", "sleeps")
    kind, words = next(((kind, words) for known, kind, words in _KNOWN if known.search(function)), otherwise)
    call = _read(f"/proc/{pid}/task/{thread}/syscall").split()  # empty if permission is denied
    has_timeout = kind == "lock" and call[4:5] not in ([], [b"0x0"])  # the fourth argument of futex(2)
    what = _HERE.get(call[0], "") if len(call) > 2 else ""  # otherwise it runs, or is in no system call
    file, channels = "", None
    with suppress(OSError, OverflowError, struct.error):
        first, second = (int(argument, 16) for argument in call[1:3]) if what else (0, 0)
        if what == "fd":
            name, channels = _name(pid, first), _channels(pid, [first])
            file = name if name.startswith("/") else ""  # pipe:[4026] is not useful to a user
        elif what == "poll":
            polled = _POLLED.iter_unpack(_memory(pid, first, min(second, MOST_POLLED) * _POLLED.size))
            channels = _channels(pid, [descriptor for (descriptor,) in polled if descriptor >= 0])
        elif what:
            file = _text_at(pid, first if what == "path" else second)
    return ThreadWait(kind, words, file, has_timeout, channels)


def _name(pid: int, descriptor: int) -> str:
    return os.readlink(f"/proc/{pid}/fd/{descriptor}")  # noqa: PTH115  (pathlib would resolve it no better)


def _channels(pid: int, descriptors: list[int]) -> frozenset[str]:
    """The names of these descriptors. An epoll instance stands for those that it watches."""
    found: list[int] = []
    for descriptor in descriptors:
        if _name(pid, descriptor) == "anon_inode:[eventpoll]":
            found += map(int, _WATCHED.findall(Path(f"/proc/{pid}/fdinfo/{descriptor}").read_bytes()))
        else:
            found.append(descriptor)
    return frozenset(_name(pid, descriptor) for descriptor in found)


def _text_at(pid: int, address: int) -> str:
    # Stay within the page, because the next one may be unmapped.
    raw = _memory(pid, address, min(PATH_BYTES, 4_096 - address % 4_096))
    return raw.partition(b"\0")[0].decode(errors="replace")


def _memory(pid: int, address: int, length: int) -> bytes:
    with Path(f"/proc/{pid}/mem").open("rb", buffering=0) as memory:
        return os.pread(memory.fileno(), length, address)


def _read(path: str) -> bytes:
    with suppress(OSError), Path(path).open("rb", buffering=0) as file:
        return os.read(file.fileno(), 4_096)
    return b""
