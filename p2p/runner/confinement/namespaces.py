"""Moves this process, which must have one thread, into namespaces of its own. All functions raise OSError.

A user namespace also keeps it from tracing every process outside, and from reading their memory, variables and open
files, as a Landlock domain does.
"""

from __future__ import annotations

import errno
import os
from contextlib import suppress

from p2p.runner.confinement.kernel import call

MOUNTS, USERS = 0x20000, 0x10000000


def enter_for_mounts() -> None:
    """Uses a user namespace only if this process may not mount without one."""
    try:
        call("unshare", MOUNTS)
    except PermissionError:
        if not os.geteuid():
            raise
        enter(USERS | MOUNTS)


def enter(kinds: int) -> None:
    """`kinds` has `USERS`. The process keeps its user and group, and all others appear as ``nobody``."""
    uid, gid = os.geteuid(), os.getegid()
    call("unshare", kinds)
    for name, text in (("setgroups", "deny"), ("uid_map", f"{uid} {uid} 1"), ("gid_map", f"{gid} {gid} 1")):
        _write(f"/proc/self/{name}", text)


def enter_with_all_users(kinds: int) -> None:
    """Like `enter`, for root that will change its user. Only a process outside the namespace may write such a map."""
    pid, (read_end, write_end) = os.getpid(), os.pipe()
    if not (helper := os.fork()):
        code = 1
        try:
            os.close(write_end)
            os.read(read_end, 1)
            for name in ("uid_map", "gid_map"):
                with open(f"/proc/self/{name}") as rows:
                    same = "".join(f"{first} {first} {count}\n" for first, _, count in map(str.split, rows))
                _write(f"/proc/{pid}/{name}", same)
            code = 0
        finally:
            os._exit(code)
    try:
        call("unshare", kinds)
    finally:
        os.close(read_end)
        os.close(write_end)
        _, status = os.waitpid(helper, 0)
    if status:
        raise OSError(errno.EPERM, f"uid_map: {os.strerror(errno.EPERM)}")


def has_one_group() -> bool:
    with suppress(FileNotFoundError), open("/proc/self/gid_map") as rows:  # a kernel may have no user namespaces
        return rows.read().split()[2:] == ["1"]
    return False


def _write(path: str, text: str) -> None:
    handle = os.open(path, os.O_WRONLY)
    os.write(handle, text.encode())
    os.close(handle)
