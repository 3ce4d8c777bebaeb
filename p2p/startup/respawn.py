"""A process that restarts a node after a crash. `p2p.background` starts it and passes its task on stdin.

A node that stops cleanly removes its pid from ``node.lock`` and exits with 0. One that cannot start exits with 1 or 2,
and one that has lost its cluster with 3. Any other exit is a crash: the OOM killer, ``kill -9`` or a failed disk.

This process lives as long as the node, so it imports only the standard library and `p2p.system.syscalls`.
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

from p2p.system.syscalls import ProcessHandle

FATAL = 70  # the exit code of a node whose disk or state has failed
STEADY_SECONDS = 60.0
FIRST_PAUSE, LONGEST_PAUSE = 1.0, 60.0


def watch(pid: int, lock: Path, log: Path, command: Sequence[str]) -> None:
    """Restarts the node after each crash. Returns when it exits on purpose."""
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
    """Waits for a process that is not a child. Returns True if it left its pid in the lock file and no node has the
    lock."""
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
