"""Starts child processes, waits for them, and signals their descendants.

The calling process must call `supervise`. All that it starts then remains its descendant, so the runner sends those
processes no SIGTERM of its own while this one lives.
"""

from __future__ import annotations

import asyncio
import errno
import fcntl
import os
import signal
import subprocess
import termios
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial

import psutil

from p2p.runner.linux import processes as runner
from p2p.system.tasks import in_thread

MARK = "P2P_TASK_GROUP"  # identifies a group's processes after they have left their session and lost their parent
POLL_SECONDS = 0.1
_WRAPPER = 'exec /bin/sh "$0" "$@"'
_started: dict[int, subprocess.Popen[bytes]] = {}  # the children that `reap` collects


def supervise(stopping: asyncio.Event, *, hang_up: bool = False) -> None:
    """Makes this process the parent of its orphaned descendants, and has the running loop reap them.

    SIGTERM sets `stopping` and is passed on to all descendants. `hang_up` adds SIGHUP, because an interactive shell
    ignores SIGTERM. The runner kills what is left after the grace period.
    """
    loop = asyncio.get_running_loop()
    due = False

    def collect() -> None:
        nonlocal due
        due = False
        for child in psutil.Process().children():
            if child.pid not in _started:
                with suppress(ChildProcessError):
                    os.waitpid(child.pid, os.WNOHANG)

    def schedule() -> None:
        nonlocal due
        if not due:
            due = True
            loop.call_later(POLL_SECONDS, collect)

    def stop() -> None:
        stopping.set()
        for number in (signal.SIGTERM, *([signal.SIGHUP] if hang_up else []), signal.SIGCONT):
            signal_all(descendants, number)

    runner.adopt_orphans()
    loop.add_signal_handler(signal.SIGCHLD, schedule)
    loop.add_signal_handler(signal.SIGTERM, stop)


def start(
    argv: Sequence[str],
    env: Mapping[str, str],
    cwd: str | None,
    streams: tuple[int, int, int],
    *,
    terminal: bool = False,
) -> int:
    """Starts a process in a new session, and returns its pid. Like ``execvp``, it runs a script without ``#!`` in sh.
    With `terminal`, its standard input becomes its controlling terminal. Raises OSError."""
    take_terminal = partial(fcntl.ioctl, 0, termios.TIOCSCTTY, 0) if terminal else None
    stdin, stdout, stderr = streams
    try:
        child = subprocess.Popen(
            argv,
            env=env,
            cwd=cwd,
            stdin=stdin,
            stdout=stdout,
            stderr=stderr,
            start_new_session=True,
            preexec_fn=take_terminal,  # noqa: PLW1509 - one system call, which takes no lock
        )
    except OSError as error:
        if error.errno != errno.ENOEXEC:
            raise
        return start(["/bin/sh", "-c", _WRAPPER, *argv], env, cwd, streams, terminal=terminal)
    _started[child.pid] = child
    return child.pid


async def exit_code(pid: int) -> int:
    """Waits for a child to exit. The code is negative for a signal. Until `reap`, its pid identifies its session."""
    status = await in_thread(os.waitid, os.P_PID, pid, os.WEXITED | os.WNOWAIT)
    assert status is not None
    return status.si_status if status.si_code == os.CLD_EXITED else -status.si_status


def reap(pid: int) -> None:
    _started.pop(pid).wait()


def descendants() -> list[psutil.Process]:
    """The live descendants of this process, with parents before their children."""
    return _matching(
        psutil.Process().children(recursive=True), lambda process: process.status() != psutil.STATUS_ZOMBIE
    )


def family(leaders: Collection[int], mark: str = "") -> list[psutil.Process]:
    """The `descendants` that are in the sessions of `leaders` or whose `MARK` is `mark`, and their own descendants."""
    found: set[int] = set()

    def belongs(process: psutil.Process) -> bool:
        if (
            os.getsid(process.pid) in leaders
            or process.ppid() in found
            or (mark and process.environ().get(MARK) == mark)
        ):
            found.add(process.pid)
        return process.pid in found

    return _matching(descendants(), belongs)


def _matching(processes: list[psutil.Process], test: Callable[[psutil.Process], bool]) -> list[psutil.Process]:
    found = []
    for process in processes:
        with suppress(psutil.Error, OSError):
            if test(process):
                found.append(process)
    return found


def signal_all(find: Callable[[], list[psutil.Process]], number: int) -> None:
    """SIGKILL is repeated until it has also reached the processes that were forked meanwhile."""
    signalled: set[int] = set()
    while found := [process for process in find() if process.pid not in signalled]:
        for process in found:
            signalled.add(process.pid)
            with suppress(psutil.Error):
                process.send_signal(number)
        if number != signal.SIGKILL:
            return


async def until_gone(find: Callable[[], list[psutil.Process]]) -> None:
    while find():  # noqa: ASYNC110 - only a parent is notified of an exit
        await asyncio.sleep(POLL_SECONDS)
