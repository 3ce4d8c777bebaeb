"""Starts runners without interpreter startup, which takes longer than most of the tests.

One process (``python -m tests.unit.p2p.runner.starting FD``) imports the runner's modules. Each runner is a daemonized
fork of it, with its own session and log. `test_daemon_process` starts runners as a node does instead.
"""

from __future__ import annotations

import asyncio
import atexit
import itertools
import os
import socket
import subprocess
import sys
import time
from functools import cache
from pathlib import Path

from p2p.runner.address import LOG_NAME
from p2p.runner.protocol import RunnerUnavailable
from tests.support.patience import HUNG

ROOT = Path(__file__).resolve().parents[4]
MOST_BYTES = 8_192
LATE_VARIABLE = "RUNNERS_ARE_LATE"  # set by `tests.tools.dawdle`
LATE_SECONDS = 0.9


async def launch(directory: Path, *, timeout_seconds: float) -> None:
    """Like `p2p.runner.launch.launch`."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    ready, says = os.pipe()
    try:
        socket.send_fds(_parent(), [bytes(directory.resolve())], [says])
    finally:
        os.close(says)
    try:
        if not await asyncio.to_thread(os.read, ready, 1):
            told = (directory / LOG_NAME).read_text(errors="replace")[-2_000:].strip()
            raise RunnerUnavailable(f"the runner in {directory} did not start: {told}")
    finally:
        os.close(ready)


@cache
def _parent() -> socket.socket:
    """Returns a socket to the fork server, which exits when this process closes the socket."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with theirs:
        process = subprocess.Popen(
            [sys.executable, "-m", __name__, str(theirs.fileno())],
            cwd=ROOT,
            pass_fds=[theirs.fileno()],
            stdin=subprocess.DEVNULL,
            start_new_session=True,
        )

    def end() -> None:
        ours.close()
        process.wait(HUNG)

    atexit.register(end)
    return ours


# -- the fork server ---------------------------------------------------------------------------------------------------


def _begin_late() -> None:
    """Delays the report of each spawned process. The delay is long at first and shrinks with each process."""
    from p2p.runner.linux.posix_spawn import PreparedProcess

    begin, numbers = PreparedProcess.begin, itertools.count(1)

    def late(*arguments) -> int:
        pid = begin(*arguments)
        time.sleep(LATE_SECONDS / next(numbers))
        return pid

    PreparedProcess.begin = late  # type: ignore[method-assign]


def main() -> None:
    from p2p.runner.leftovers import watch
    from p2p.runner.serve import run

    watch.QUIET_SECONDS = 0.0  # `test_leftovers` tests the wait
    if LATE_VARIABLE in os.environ:
        _begin_late()
    door = socket.socket(fileno=int(sys.argv[1]))
    while True:
        asked, streams, _, _ = socket.recv_fds(door, MOST_BYTES, 1)
        if not asked:
            return
        (says,) = streams
        child = os.fork()
        if not child:
            door.close()
            os.setsid()
            if os.fork():
                os._exit(0)
            break
        os.close(says)
        os.waitpid(child, 0)
    directory = Path(os.fsdecode(asked))
    log = os.open(directory / LOG_NAME, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    for number in (1, 2):
        os.dup2(log, number)
    os.close(log)

    def ready() -> None:
        os.write(says, b"1")
        os.close(says)

    sys.exit(run(directory, ready))


if __name__ == "__main__":
    main()
