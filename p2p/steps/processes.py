"""Starts child processes, waits for them, and signals all that descend from them."""

from __future__ import annotations

import asyncio
import errno
import os
import signal
import subprocess
import threading
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress

import psutil

MARK = "P2P_TASK_GROUP"  # identifies a group's processes after they have left their session and lost their parent
_WRAPPER = 'exec /bin/sh "$0" "$@"'


def start(
    argv: Sequence[str], env: Mapping[str, str], cwd: str | None, streams: tuple[int, int, int]
) -> subprocess.Popen[bytes]:
    """Starts a process in a new session. Like ``execvp``, it runs a script without ``#!`` in sh. Raises OSError."""
    stdin, stdout, stderr = streams
    try:
        return subprocess.Popen(
            argv, env=env, cwd=cwd, stdin=stdin, stdout=stdout, stderr=stderr, start_new_session=True
        )
    except OSError as error:
        if error.errno != errno.ENOEXEC:
            raise
        return start(["/bin/sh", "-c", _WRAPPER, *argv], env, cwd, streams)


async def exit_code(pid: int) -> int:
    """Waits for a child to exit. The code is negative for a signal. The child is not reaped, so that its pid keeps
    identifying its session."""
    loop = asyncio.get_running_loop()
    ended: asyncio.Future[int] = loop.create_future()

    def wait() -> None:
        status = os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
        assert status is not None
        code = status.si_status if status.si_code == os.CLD_EXITED else -status.si_status
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(ended.set_result, code)

    threading.Thread(target=wait, daemon=True).start()
    return await asyncio.shield(ended)


def signal_all(leaders: Collection[int], number: int, mark: str = "") -> None:
    """Signals the processes in the sessions of `leaders`, those whose `MARK` is `mark`, and the descendants of
    both. SIGKILL is repeated until it has also reached the processes that were forked meanwhile."""
    signalled: set[int] = set()
    while found := [process for process in _family(leaders, mark) if process.pid not in signalled]:
        for process in found:
            signalled.add(process.pid)
            with suppress(psutil.Error):
                process.send_signal(number)
        if number != signal.SIGKILL:
            return


def _family(leaders: Collection[int], mark: str) -> list[psutil.Process]:
    found: dict[int, psutil.Process] = {}
    children: dict[int, list[psutil.Process]] = {}
    started = psutil.Process().create_time()
    for pid in psutil.pids():
        with suppress(psutil.Error, OSError):
            process = psutil.Process(pid)
            if process.create_time() >= started and process.status() != psutil.STATUS_ZOMBIE:
                children.setdefault(process.ppid(), []).append(process)
                if os.getsid(pid) in leaders or (mark and process.environ().get(MARK) == mark):
                    found[pid] = process
    parents = list(found)
    while parents:
        for child in children.pop(parents.pop(), ()):
            found[child.pid] = child
            parents.append(child.pid)
    return sorted(found.values(), key=lambda process: process.create_time())
