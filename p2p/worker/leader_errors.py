"""The errors that a worker's call to the leader may raise, and the retries after them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from coordination.errors import OutcomeUnknown, Refused
from coordination.retries import JITTERED
from p2p.raft.driver import Overloaded

NO_ANSWER = (Refused, OutcomeUnknown, Overloaded)
T = TypeVar("T")


class LeaderRetries:
    """`pause` sleeps for up to the given seconds, and may return early when the leader changes."""

    def __init__(self, pause: Callable[[float], Awaitable[Any]], on_error: Callable[[Exception], None]) -> None:
        self.pause = pause
        self._on_error = on_error

    async def until_answered(self, ask: Callable[[], Awaitable[T]]) -> T:
        """Retries a call until the leader responds. Jobs keep running meanwhile."""
        return await JITTERED.retry_async(ask, on=NO_ANSWER, on_retry=self._on_error, sleep=self.pause)
