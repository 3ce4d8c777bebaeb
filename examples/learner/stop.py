"""Graceful shutdown: a signal is only noted, so that the training can stop between two moves and write a checkpoint.

The orchestrator sends SIGTERM on cancel, drain and timeout, and SIGKILL after a grace period.
"""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager

from .errors import Stopped

SIGNALS = (signal.SIGTERM, signal.SIGINT)


class StopRequest:
    """Remembers the first stop signal."""

    def __init__(self) -> None:
        self._signum: int | None = None

    def request(self, signum: int) -> None:
        self._signum = self._signum or signum

    def check(self) -> None:
        """Raises `Stopped` if a signal has come."""
        if self._signum is not None:
            raise Stopped(self._signum)


@contextmanager
def stop_on_signals() -> Iterator[StopRequest]:
    """Yields a `StopRequest` set by SIGTERM and SIGINT, then restores the previous handlers. Main thread only."""
    stop = StopRequest()
    former = {signum: signal.signal(signum, lambda number, _frame: stop.request(number)) for signum in SIGNALS}
    try:
        yield stop
    finally:
        for signum, handler in former.items():
            signal.signal(signum, handler)
