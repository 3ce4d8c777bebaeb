"""An event loop that jumps to its next timer, and the clocks that the leader reads from it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from tests.simulation.world import Violation
from tests.unit.coordination.drive import T0

MOST_ITERATIONS = 100_000  # at one moment


class VirtualLoop(asyncio.BaseEventLoop):
    """Has no I/O and no threads. It is also the leader's `Clock`."""

    def __init__(self) -> None:
        super().__init__()
        self._selector = self
        self._clock_resolution = 0.0006
        self._mono_ms = self._iterations = 0
        self.offset_ms = T0  # of the wall clock

    def time(self) -> float:
        return self._mono_ms / 1000

    def mono_ms(self) -> int:
        return self._mono_ms

    def now_ms(self) -> int:
        return self._mono_ms + self.offset_ms

    def run_in_executor(self, executor: object, work: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:
        future = self.create_future()
        future.set_result(work(*args))
        return future

    def select(self, timeout: float | None) -> tuple[()]:
        self._iterations = 0 if timeout else self._iterations + 1
        if timeout is None or self._iterations > MOST_ITERATIONS:
            self._iterations = 0
            raise Violation("hang", "all tasks wait for each other, or one of them never waits")
        self._mono_ms += round(timeout * 1000)
        return ()

    def _process_events(self, events: object) -> None:
        pass

    def _write_to_self(self) -> None:
        pass
