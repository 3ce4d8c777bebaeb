"""Overlaps a blocking call with the caller's own work, so that independent requests share one round trip."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Generic, TypeVar

WAKE_SECONDS = 0.2  # Ctrl-C does not end a wait on every platform

T = TypeVar("T")


class Background(Generic[T]):
    """Starts `call` on a daemon thread. Unlike an executor's thread, it does not delay the exit after Ctrl-C."""

    def __init__(self, call: Callable[[], T]) -> None:
        self._result: T
        self._error: BaseException | None = None
        self._done = threading.Event()
        threading.Thread(target=self._run, args=(call,), daemon=True, name="background").start()

    def result(self) -> T:
        """Waits for the call, and returns or raises as it did."""
        while not self._done.is_set():
            self._done.wait(WAKE_SECONDS)
        if self._error is not None:
            raise self._error
        return self._result

    def _run(self, call: Callable[[], T]) -> None:
        try:
            self._result = call()
        except BaseException as error:
            self._error = error
        self._done.set()
