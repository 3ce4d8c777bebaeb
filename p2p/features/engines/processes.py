"""Watches and stops the engine processes of one member."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections.abc import Mapping, Sequence
from typing import Self

from p2p.system.syscalls import ProcessHandle, first_ready

LAST_WORD_SECONDS = 5.0  # an engine failure is ignored if the driver exits within this time
STOP_SECONDS = 3.0  # the runner kills the remaining processes 5 s after the main process exits
WORKERS_SECONDS = 1.5  # how long the head outlives workers that are slow to stop, before its own STOP_SECONDS


class Processes:
    """A context manager that stops the processes on exit."""

    def __init__(self) -> None:
        self._running: dict[ProcessHandle, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        """Sends SIGTERM, and SIGKILL to processes that remain after `STOP_SECONDS`."""
        for process in self._running.values():
            process.terminate()
        until = time.monotonic() + STOP_SECONDS
        while self._running and self.wait(seconds=max(until - time.monotonic(), 0.0)) is not None:
            pass
        for process in self._running.values():
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def stop_workers(self, own: subprocess.Popen[bytes], others: Sequence[int]) -> None:
        """Sends SIGTERM to this member's worker. Waits up to `WORKERS_SECONDS` until it has exited and the file
        descriptors of the other members are readable."""
        own.terminate()
        until, left = time.monotonic() + WORKERS_SECONDS, list(others)
        while left or own.returncode is None:
            if (ended := self.wait(*left, seconds=max(until - time.monotonic(), 0.0))) is None:
                return
            left = [other for other in left if other != ended]

    def start(self, command: Sequence[str], environment: Mapping[str, str]) -> subprocess.Popen[bytes]:
        """Starts a process with these additional variables. It gets its own process group, so that it is not signalled
        while the driver may still need it. It stays in the job's session, by which the runner tracks it."""
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, env={**os.environ, **environment}, process_group=0
        )
        self._running[ProcessHandle(process.pid)] = process
        return process

    def wait(
        self, *others: int | ProcessHandle, seconds: float | None = None
    ) -> subprocess.Popen[bytes] | int | ProcessHandle | None:
        """Returns the first of `others` that is ready (a readable file descriptor, or a process that has exited), or
        else the first engine process to exit, which is not watched afterwards. Returns None on a timeout."""
        first = first_ready([*others, *self._running], seconds)
        if not isinstance(first, ProcessHandle) or first not in self._running:
            return first
        process = self._running.pop(first)
        first.close()
        process.wait()
        return process

    def watch(self, end: int | ProcessHandle) -> subprocess.Popen[bytes] | None:
        """Waits until `end` is ready, as in `wait`. Returns a failed process, unless `end` follows soon. A clean exit
        is ignored, because a driver may shut its engine down."""
        while (ended := self.wait(end)) != end:
            if isinstance(ended, subprocess.Popen) and ended.returncode != 0:
                until = time.monotonic() + LAST_WORD_SECONDS
                while (other := self.wait(end, seconds=max(until - time.monotonic(), 0.0))) != end:
                    if other is None:
                        return ended
                return None
        return None
