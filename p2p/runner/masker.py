"""Puts a masking process (`masking`) between a program and its log files, so that no secret reaches the disk.

The program writes to pipes. The masking process is neither part of the job nor dependent on this process: signals and
memory limits of the job do not reach it, and it continues if the runner hangs or dies. This process also holds the
pipes open, and a thread takes over the copying if the masking process dies or cannot be started.

Starting the masking process costs ten times as much as running a short job, and every job of a cluster with a token has
a credential to mask. The process is therefore started only once there is output, or the job has run for a second.

The cost grows with the number of lines in the values, so a value with hundreds of lines slows down a job that writes
megabytes of output.
"""

from __future__ import annotations

import json
import os
import select
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import ExitStack, suppress

from p2p.runner import line_buffering, masking
from p2p.runner.linux import tags
from p2p.runner.linux.posix_spawn import LOG_FLAGS

STARTUP_MS = 25  # about that of the masking process. A job that finishes sooner does not wait for it
SILENT_MS = 1_000  # how long a job without output runs without a masking process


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
        process, sources = None, [source for source, _ in pipes]
        try:
            with handles:
                if _is_needed(control, sources):
                    process = self._start_process([control, *(handle for pair in pipes for handle in pair)])
                if process is not None and not _finishes_soon(control, sources):
                    _let_run(process)
                masking.pump(masking.Mask(self._values), pipes, control)  # the process normally leaves nothing
        finally:
            self._copied.set_result(None)
            if process is not None:
                _let_run(process)

    def _start_process(self, handles: list[int]) -> subprocess.Popen[bytes] | None:
        """The process copies nothing until its stdin is closed, which also happens if this process dies."""
        process = None
        with suppress(OSError):
            process = subprocess.Popen(
                [sys.executable, "-I", "-S", masking.__file__, *map(str, handles)],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                pass_fds=handles,
                cwd="/",
                env={name: value for name, value in os.environ.items() if not name.startswith("P2P_")},
                start_new_session=True,
            )
            tags.give(process.pid, tags.FOREIGN)
            assert process.stdin is not None
            process.stdin.write(json.dumps(self._values).encode())
            process.stdin.flush()
        return process


def _is_needed(control: int, sources: Sequence[int]) -> bool:
    """Waits until it is known whether the job lasts long enough for a masking process."""
    _happens(dict.fromkeys([control, *sources], select.POLLIN), SILENT_MS)
    return not _finishes_soon(control, sources)


def _finishes_soon(control: int, sources: Sequence[int]) -> bool:
    """Closed pipes count too, because a busy runner notices an exit much later."""
    return all(_happens({control: select.POLLIN, source: select.POLLHUP}, STARTUP_MS) for source in sources)


def _happens(events: Mapping[int, int], within_ms: int) -> bool:
    poll = select.poll()
    for handle, event in events.items():
        poll.register(handle, event)
    return bool(poll.poll(within_ms))


def _let_run(process: subprocess.Popen[bytes]) -> None:
    """Returns when the masking process has exited."""
    assert process.stdin is not None
    with suppress(OSError):
        process.stdin.close()
    process.wait()
