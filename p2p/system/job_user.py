"""The Unix user that jobs run as on a root node (``work.job_user``), and the node's access to files on its behalf.

A job controls everything in its folder, and can turn any path there into a link to the node's credentials. The node
therefore uses such paths only inside `acting`, which gives one thread the user's file permissions, as NFS servers do
(setfsuid(2)). `p2p.worker.user_launcher` starts the user's processes.
"""

from __future__ import annotations

import ctypes
import os
import platform
import threading
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple

# The C library's setgroups changes all threads, so the system call is made directly.
_SETGROUPS = {"x86_64": 116, "aarch64": 159, "riscv64": 159, "ppc64le": 81}
_PROTECTED_HARDLINKS = Path("/proc/sys/fs/protected_hardlinks")
_CAP_SYS_PTRACE = 1 << 19


class UnusableJobUser(Exception):
    """Jobs cannot run as this user. The message is for the operator."""


class JobUser(NamedTuple):
    name: str
    uid: int
    gid: int
    groups: tuple[int, ...]
    home: str
    shell: str = "/bin/sh"

    @classmethod
    def named(cls, name: str) -> JobUser:
        """Looks the user up, and checks that this process can act as it. Raises Unusable. Blocks."""
        import pwd

        if os.geteuid() != 0:
            raise UnusableJobUser(f"only root can run jobs as another user, and this node runs as uid {os.geteuid()}")
        try:
            entry = pwd.getpwnam(name)
        except KeyError:
            raise UnusableJobUser(
                f"this machine has no such user; create it with: useradd --create-home {name}"
            ) from None
        if entry.pw_uid == 0:
            raise UnusableJobUser("this user is root; name an unprivileged user, or remove the setting")
        if platform.machine() not in _SETGROUPS:
            raise UnusableJobUser(f"this is not supported on {platform.machine()}")
        with suppress(OSError):
            if _PROTECTED_HARDLINKS.read_bytes().strip() == b"0":
                raise UnusableJobUser(
                    "jobs could make hard links to root's files; run: sysctl fs.protected_hardlinks=1"
                )
        groups = tuple(os.getgrouplist(name, entry.pw_gid))
        user = cls(name, entry.pw_uid, entry.pw_gid, groups, entry.pw_dir, entry.pw_shell or "/bin/sh")
        try:
            with acting(user):
                return user
        except OSError:
            raise UnusableJobUser("the node may not change its user; it needs CAP_SETUID and CAP_SETGID") from None

    def can_reach(self, path: str | Path) -> bool:
        """Whether the user may search every directory on the way to `path`, and `path` itself if it is one."""
        with acting(self):
            return os.path.exists(f"{path}/." if os.path.isdir(path) else path)  # noqa: PTH110, PTH112 - Path raises EACCES

    def make_folder(self, folder: Path) -> None:
        """Creates a private folder for the user, in a parent that only root can write to."""
        folder.mkdir(mode=0o700, exist_ok=True)
        os.chown(folder, self.uid, self.gid)


class _Thread(threading.local):
    user: JobUser | None = None


_thread = _Thread()


def acting(user: JobUser | None) -> AbstractContextManager[None]:
    """Gives this thread the file permissions of `user`. Does nothing for None. Never await or log inside it."""
    return nullcontext() if user is None else _as(user)


@contextmanager
def acting_as_owner(pid: int) -> Iterator[None]:
    """Lets root read the files of another user's process in /proc without CAP_SYS_PTRACE, which a container lacks by
    default. Does nothing if that is needless or impossible."""
    with ExitStack() as stack:
        with suppress(OSError):
            if os.geteuid() == 0 and (owner := Path(f"/proc/{pid}/fd").stat()).st_uid != 0 and not may_trace():
                stack.enter_context(_as(JobUser("", owner.st_uid, owner.st_gid, (), "")))
        yield


def may_trace(pid: int | str = "self") -> bool:
    """Whether a process has CAP_SYS_PTRACE, or that is unknown."""
    try:
        effective = Path(f"/proc/{pid}/status").read_bytes().partition(b"\nCapEff:")[2].split()[0]
    except (OSError, IndexError):
        return True
    return bool(int(effective, 16) & _CAP_SYS_PTRACE)


def current() -> JobUser | None:
    """The user that this thread is `acting` as."""
    return _thread.user


def as_node() -> AbstractContextManager[None]:
    """Suspends `acting`, for access to the node's own files."""
    return nullcontext() if _thread.user is None else _as(None)


@contextmanager
def _as(user: JobUser | None) -> Iterator[None]:
    before = _thread.user
    try:
        _become(user)
        yield
    finally:
        _become(before)


def _become(user: JobUser | None) -> None:
    libc, own_groups = _libc()
    uid, gid, groups = (os.geteuid(), os.getegid(), own_groups) if user is None else (user.uid, user.gid, user.groups)
    _thread.user = user
    failed = libc.syscall(_SETGROUPS[platform.machine()], len(groups), (ctypes.c_uint * len(groups))(*groups))
    libc.setfsgid(gid)
    libc.setfsuid(uid)
    # These two calls report no errors. With an invalid id, they return the current one.
    if failed or (libc.setfsuid(-1) % 2**32, libc.setfsgid(-1) % 2**32) != (uid, gid):
        raise OSError(f"cannot use the file permissions of uid {uid}")


@cache
def _libc() -> tuple[ctypes.PyDLL, Sequence[int]]:
    """The C library, and the groups of the process. The first call precedes every change of groups."""
    return ctypes.PyDLL(None), os.getgroups()
