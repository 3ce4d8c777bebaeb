"""A process that starts a node again when the node dies. `p2p.background` starts it beside each node.

Decides whether the node's end was intended: a node that stops cleanly takes its process number out of ``node.lock``,
and exits with 0; one that cannot start says why and exits with 1 or 2. Any other end (the kernel for want of memory, a
crash, ``kill -9``, a disk that failed) was not what its user wanted, and the node's jobs run on and wait for it.

It lives as long as the node, so it imports only the standard library and `p2p.syscalls`. It reads its task from stdin.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from p2p.syscalls import ProcessHandle

FATAL = 70  # the exit code of a node that cannot trust its disk or itself any more
STEADY_SECONDS = 60.0
FIRST_PAUSE, LONGEST_PAUSE = 1.0, 60.0


def watch(pid: int, lock: Path, log: Path, command: Sequence[str]) -> None:
    """Starts the node again after each end that was not intended; returns after one that was."""
    if not _died(pid, lock):
        return
    pause = FIRST_PAUSE
    while True:
        _say(log, f"the node died; it is started again in {pause:g} s")
        time.sleep(pause)
        began = time.monotonic()
        with log.open("ab") as out:
            code = subprocess.call(command, stdin=subprocess.DEVNULL, stdout=out, stderr=out, start_new_session=True)
        if code >= 0 and code != FATAL:
            return
        pause = FIRST_PAUSE if time.monotonic() - began >= STEADY_SECONDS else min(pause * 2, LONGEST_PAUSE)


def _died(pid: int, lock: Path) -> bool:
    """Waits until a process ends that is not a child of this one. True if it left its number in the lock file, and no
    other node has taken the lock since."""
    with contextlib.suppress(ProcessLookupError), ProcessHandle(pid) as node:
        node.wait()
    try:
        with lock.open() as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            return bool(file.read().strip())
    except OSError:
        return False


def _say(log: Path, text: str) -> None:
    with contextlib.suppress(OSError), log.open("ab") as out:  # a full disk: the node itself waits for space
        out.write(f"{time.strftime('%Y-%m-%d %H:%M:%S')} scripts/start: {text}\n".encode())


def main() -> None:
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    task = json.load(sys.stdin)
    watch(task["pid"], Path(task["lock"]), Path(task["log"]), task["command"])
