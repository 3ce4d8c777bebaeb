"""Puts a masking process (`masking`) between a program and its log files, so that no secret reaches the disk.

The program writes to pipes. The masking process is neither part of the job nor dependent on this process: signals and
memory limits of the job do not reach it, and it continues if the runner hangs or dies. This process also holds the
pipes open, and a thread takes over the copying if the masking process dies or cannot be started.

Starting the masking process costs ten times as much as running a short job, and every job of a cluster with a token has
a credential to mask. The thread therefore also copies the output of a job's first second. If this process dies in that
second, the job's pipes close.

The cost grows with the number of lines in the values, so a value with hundreds of lines slows down a job that writes
megabytes of output.
"""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import ExitStack, suppress

from p2p.runner import line_buffering, masking
from p2p.runner.linux import tags
from p2p.runner.linux.posix_spawn import LOG_FLAGS

FIRST_SECONDS = 1.2  # without a masking process; a job that sleeps for a second should not wait for one to start


class Masker:
    """Call `start`, give its descriptors to the program, and call `finish` when all of the program has exited."""

    def __init__(self, values: Sequence[str]) -> None:
        self._values = values
        self._control: socket.socket | None = None
        self._copied: Future[None] = Future()

    def start(self, logs: Sequence[str]) -> list[int]:
        """Returns a descriptor for each log, which the caller must close. Blocks. Raises OSError."""
        with ExitStack() as own, ExitStack() as callers:
            pipes, ends = [], []
            for log in logs:
                target = os.open(log, LOG_FLAGS, 0o666)
                own.callback(os.close, target)
                source, end = os.pipe()
                own.callback(os.close, source)
                callers.callback(os.close, end)
                line_buffering.mark_as_log(end)
                pipes.append((source, target))
                ends.append(end)
            control, theirs = socket.socketpair()
            callers.enter_context(control)
            own.enter_context(theirs)
            arguments = (pipes, theirs.fileno(), own.pop_all())
            threading.Thread(target=self._copy, args=arguments, name="masker", daemon=True).start()
            callers.pop_all()
        self._control = control
        return ends

    def finish(self, then: Callable[[], object]) -> None:
        """Calls `then`, on any thread, once all output is in the logs."""
        control, self._control = self._control, None
        if control is None:
            then()
            return
        with control, suppress(OSError):  # the pipes may have been closed already
            control.send(masking.DONE * 2)  # one for the process, and one for the thread
        self._copied.add_done_callback(lambda _: then())

    def _copy(self, pipes: list[tuple[int, int]], control: int, handles: ExitStack) -> None:
        try:
            with handles:
                mask = masking.Mask(self._values)
                if pipes := masking.pump(mask, pipes, control, until=time.monotonic() + FIRST_SECONDS):
                    self._run_process([control, *(handle for pair in pipes for handle in pair)])
                    masking.pump(mask, pipes, control)  # the process normally leaves nothing
        finally:
            self._copied.set_result(None)

    def _run_process(self, handles: list[int]) -> None:
        """Returns when the masking process has exited, or could not be started."""
        with (
            suppress(OSError),
            subprocess.Popen(
                [sys.executable, "-I", "-S", masking.__file__, *map(str, handles)],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                pass_fds=handles,
                cwd="/",
                env={name: value for name, value in os.environ.items() if not name.startswith("P2P_")},
                start_new_session=True,
            ) as process,
        ):
            tags.give(process.pid, tags.FOREIGN)
            process.communicate(json.dumps(self._values).encode())
