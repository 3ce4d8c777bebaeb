"""Runs Python code as if on Windows or macOS: ``python other_platform.py win32|darwin CODE [ARGUMENT ...]``.

The modules and attributes that the platform lacks are removed, and `p2p.system.portable` is imported under the
platform's name. Paths, sockets and the file system are still those of Linux.
"""

from __future__ import annotations

import ctypes
import importlib
import os
import select
import shutil
import signal
import socket
import sys
from pathlib import Path
from types import ModuleType
from typing import Any

NOT_ON_MACOS: dict[ModuleType, str] = {
    os: """O_PATH O_TMPFILE O_DIRECT O_NOATIME fdatasync pipe2 posix_fadvise posix_fallocate sched_getaffinity getxattr
        listxattr copy_file_range pidfd_open eventfd memfd_create splice""",
    select: "epoll",
    signal: "SIGPWR SIGRTMIN sigtimedwait",
    socket: "TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_QUICKACK TCP_CORK SO_PEERCRED MSG_MORE",
}
NOT_ON_WINDOWS: dict[ModuleType, str] = {
    os: """O_DIRECTORY O_NOFOLLOW O_CLOEXEC O_NONBLOCK pread pwrite readv writev getuid geteuid getgid fchmod chown
        fork killpg setsid getpgrp statvfs sync uname sysconf getloadavg mkfifo set_blocking get_blocking sendfile""",
    select: "poll",
    signal: """SIGALRM SIGHUP SIGKILL SIGPIPE SIGQUIT SIGSTOP SIGTSTP SIGWINCH SIGUSR1 SIGCHLD setitimer alarm
        pthread_kill pthread_sigmask""",
    socket: "SO_REUSEPORT MSG_DONTWAIT MSG_NOSIGNAL",
}
UNIX_MODULES = ("fcntl", "pwd", "grp", "resource", "termios", "tty", "pty")
# These choose their own implementation by `sys.platform`, so they must load while Linux is intact.
PRELOADED = ("asyncio", "subprocess", "tempfile", "getpass", "multiprocessing.connection", "psutil")
O_BINARY = 1 << 30


def _remove(attributes: dict[ModuleType, str]) -> None:
    for module, names in attributes.items():
        for name in names.split():
            vars(module).pop(name, None)


def _imitate_windows() -> None:
    real_open, real_library = os.open, ctypes.CDLL.__init__

    def open_file(path: Any, flags: int, mode: int = 0o777) -> int:
        if Path(os.fsdecode(path)).is_dir():
            raise PermissionError(13, "Windows cannot open a directory", path)
        is_ours = sys._getframe(1).f_globals["__name__"].startswith("p2p.transfer.")
        assert flags & O_BINARY or not is_ours, f"{path} is opened in text mode"
        return real_open(path, flags & ~O_BINARY, mode)

    def load_library(self: ctypes.CDLL, name: str | None, *arguments: Any, **options: Any) -> None:
        if name is None:
            raise TypeError("Windows has no default library")
        real_library(self, name, *arguments, **options)

    _remove(NOT_ON_WINDOWS)
    sys.modules.update(dict.fromkeys(UNIX_MODULES))
    vars(os).update(O_BINARY=O_BINARY, open=open_file)
    vars(shutil).update(_use_fd_functions=False, _USE_CP_SENDFILE=False)
    if hasattr(shutil, "_rmtree_impl"):
        shutil._rmtree_impl = shutil._rmtree_unsafe
    ctypes.CDLL.__init__ = load_library


def imitate(platform: str) -> None:
    for name in PRELOADED:
        importlib.import_module(name)
    _remove(NOT_ON_MACOS)
    if platform == "win32":
        _imitate_windows()
    real, sys.platform = sys.platform, platform
    importlib.import_module("p2p.system.portable")
    sys.platform = real


if __name__ == "__main__":
    platform, code = sys.argv[1:3]
    del sys.argv[1:3], sys.path[0]
    imitate(platform)
    exec(code, {"__name__": "__main__"})
