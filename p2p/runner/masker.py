"""Puts a masking process (`masking`) between a program and its log files, so that no secret reaches the disk.

The program writes to pipes. The masking process is neither part of the job nor dependent on this process: signals and
memory limits of the job do not reach it, and it continues if the runner hangs or dies. This process also holds the
pipes open, and a thread takes over the copying if the masking process dies or cannot be started.

Every job of a cluster with a token has a credential to mask. A thread costs as much as running a short job, and the
masking process ten times as much, so each is started only for a job that has run long enough:

1. For `UNREAD_SECONDS`, the output stays in the pipes. If the job finishes by then, a shared thread copies it.
2. For `FIRST_SECONDS`, the job's thread copies it.
3. The masking process copies the rest. If this process dies before that, the job's pipes close, and what is in them is
   lost.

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
import time
from collections.abc import Iterable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from itertools import chain
from queue import SimpleQueue

from p2p.runner import line_buffering, masking
from p2p.runner.linux import tags
from p2p.runner.linux.posix_spawn import LOG_FLAGS

UNREAD_SECONDS = 0.02  # without a thread; a program that fills a pipe meanwhile waits
FIRST_SECONDS = 1.2  # without a masking process; a job that sleeps for a second should not wait for one to start

Pipe = tuple[int, int]  # the end to read from, and the log


class Masker:
    """Call `start`, give its descriptors to the program, and call `finish` when all of the program has exited."""

    def __init__(self, values: Sequence[str]) -> None:
        self._values = values
        self._lock = threading.Lock()
        self._unread: list[Pipe] = []  # until they are closed, or a thread takes them
        self._control: socket.socket | None = None
        self._copied: Future[None] | None = None  # by that thread

    def start(self, logs: Sequence[str]) -> list[int]:
        """Returns a descriptor for each log, which the caller must close. Blocks. Raises OSError, and RuntimeError at a
        limit on threads."""
        _threads.start_once()
        handles: list[int] = []
        try:
            for log in logs:
                handles.append(os.open(log, LOG_FLAGS, 0o666))
                handles += os.pipe()
                line_buffering.mark_as_log(handles[-1])
        except OSError:
            _close(handles)
            raise
        targets, sources, ends = handles[0::3], handles[1::3], handles[2::3]
        self._unread = list(zip(sources, targets, strict=True))
        _threads.hand_over_soon(self)
        return ends

    def finish(self) -> Future[None] | None:
        """Returns None if there is no output, and otherwise a future that is done once all of it is in the logs. Do not
        cancel it. This does not wait for the disk."""
        self.hand_over(has_finished=True)
        control, self._control = self._control, None
        if control is not None:
            with control, suppress(OSError):  # the pipes may have been closed already
                control.send(masking.DONE * 2)  # one for the process, and one for the thread
        return self._copied

    def hand_over(self, *, has_finished: bool = False) -> None:
        """Gives the unread pipes to the thread that will copy them, or closes them if nothing is left to copy. If the
        program needs a thread of its own and cannot get one, this raises and the pipes stay unread."""
        with self._lock:
            if not (pipes := self._unread):
                return
            poll = select.poll()
            for source, _ in pipes:
                poll.register(source, select.POLLIN)
            events = [event for _, event in poll.poll(0)]
            are_closed = len(events) == len(pipes) and all(event & select.POLLHUP for event in events)
            if not (has_finished or are_closed):
                self._start_thread(pipes)
            elif any(event & select.POLLIN for event in events):
                self._copied = _threads.copier.submit(self._copy_at_once, pipes)
            else:
                _close(chain(*pipes))
            self._unread = []

    def _copy_at_once(self, pipes: list[Pipe]) -> None:
        try:
            masking.pump(masking.Mask(self._values), pipes, finished=True)
        finally:
            _close(chain(*pipes))

    def _start_thread(self, pipes: list[Pipe]) -> None:
        copied = Future[None]()
        control, theirs = socket.socketpair()
        threading.Thread(target=self._copy, args=(pipes, theirs, copied), name="masker", daemon=True).start()
        self._control, self._copied = control, copied

    def _copy(self, pipes: list[Pipe], control: socket.socket, copied: Future[None]) -> None:
        try:
            mask = masking.Mask(self._values)
            if rest := masking.pump(mask, pipes, control.fileno(), until=time.monotonic() + FIRST_SECONDS):
                self._run_process([control.fileno(), *chain(*rest)])
                masking.pump(mask, rest, control.fileno())  # the process normally leaves nothing
        finally:
            _close([control.detach(), *chain(*pipes)])
            copied.set_result(None)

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


class _SharedThreads:
    """The two threads that all programs share. One hands their pipes over, and never waits for the disk. The `copier`
    writes the logs of those that have finished by then."""

    def __init__(self) -> None:
        self.copier = ThreadPoolExecutor(1, "masker-copy")
        self._queue: SimpleQueue[tuple[float, Masker]] = SimpleQueue()
        self._lock, self._are_started = threading.Lock(), False

    def start_once(self) -> None:
        with self._lock:
            if not self._are_started:
                self.copier.submit(lambda: None)  # starts its thread now, while a failure loses no output
                threading.Thread(target=self._hand_over_all, name="masker-timer", daemon=True).start()
                self._are_started = True

    def hand_over_soon(self, masker: Masker) -> None:
        """After `UNREAD_SECONDS`, or at most twice that."""
        self._queue.put((time.monotonic() + UNREAD_SECONDS, masker))

    def _hand_over_all(self) -> None:
        while True:
            due, masker = self._queue.get()
            if time.monotonic() < due:
                time.sleep(UNREAD_SECONDS)  # past `due`, so that the programs after it need no sleep of their own
            try:
                masker.hand_over()
            except (OSError, RuntimeError, MemoryError):  # at a limit on descriptors, threads or memory
                self.hand_over_soon(masker)


_threads = _SharedThreads()


def _close(handles: Iterable[int]) -> None:
    for handle in handles:
        with suppress(OSError):  # a network disk can report an earlier write here, and still closes it
            os.close(handle)
