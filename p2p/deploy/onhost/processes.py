"""Information about this host's processes, read from /proc."""

from __future__ import annotations

import contextlib
import os
import socket
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from p2p.deploy.onhost.local_host import LocalHost
from p2p.deploy.onhost.protocol import OrderError

PROC = Path("/proc")
POLL_SECONDS = 0.1
STOP_SECONDS = 120.0


def process_ids() -> Iterator[int]:
    return (int(entry.name) for entry in PROC.iterdir() if entry.name.isdigit())


def lock_holder(lock: Path) -> int | None:
    """The pid written in a lock file, if that process has the file open. Trying the lock could block its owner."""
    try:
        pid = lock.read_text().strip()
        path = os.path.realpath(lock)
        for fd in (PROC / pid / "fd").iterdir() if pid.isdigit() else ():
            with contextlib.suppress(OSError):
                if str(fd.readlink()) == path:
                    return int(pid)
    except OSError:
        pass
    return None


def start_time(pid: int) -> float:
    """A process's start in Unix seconds. Raises OSError. The timestamps of /proc/PID only date the cached inode."""
    fields = (PROC / str(pid) / "stat").read_bytes().rpartition(b")")[2].split()  # the name may contain ")"
    after_boot = int(fields[19]) / os.sysconf("SC_CLK_TCK")  # proc_pid_stat(5): starttime, the 22nd
    return time.time() - time.clock_gettime(time.CLOCK_BOOTTIME) + after_boot


def port_user(host: LocalHost) -> str | None:
    """The program that listens on the node's port: its name and pid if they can be read. None if the port is free."""
    try:
        socket.create_connection((host.address, host.port), 2.0).close()
    except OSError:
        return None
    sockets = set()
    for table in ("tcp", "tcp6"):
        with contextlib.suppress(OSError):
            for line in (PROC / "net" / table).read_text().splitlines()[1:]:
                fields = line.split()
                if fields[3] == "0A" and int(fields[1].rpartition(":")[2], 16) == host.port:
                    sockets.add(f"socket:[{fields[9]}]")
    for pid in process_ids():
        with contextlib.suppress(OSError):
            if any(str(fd.readlink()) in sockets for fd in (PROC / str(pid) / "fd").iterdir()):
                return f"{(PROC / str(pid) / 'comm').read_text().strip()} (pid {pid})"
    return "another user's program"


def runner_pid(host: LocalHost) -> int | None:
    """Finds the runner by its P2P_RUNNER_DIR variable, which jobs do not inherit."""
    variable = b"P2P_RUNNER_DIR=" + os.fsencode(os.path.realpath(host.data / "runner"))
    for pid in process_ids():
        with contextlib.suppress(OSError):
            if variable in (PROC / str(pid) / "environ").read_bytes().split(b"\0"):
                return pid
    return None


def send_signal(pid: int | None, number: int) -> None:
    if pid is not None:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


def wait_until_ended(ended: Callable[[], bool], *, on_delay: Callable[[], None]) -> None:
    """Waits until `ended` is true. Calls `on_delay` once, after 5 s. Raises OrderError after STOP_SECONDS."""
    began, pushed = time.monotonic(), False
    while not ended():
        passed = time.monotonic() - began
        if passed > STOP_SECONDS:
            raise OrderError(f"it did not exit within {STOP_SECONDS:g} s", "log in with ssh and check it")
        if not pushed and passed > 5.0:
            on_delay()
            pushed = True
        time.sleep(POLL_SECONDS)
