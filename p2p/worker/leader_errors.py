"""The errors that a worker's call to the leader may raise, and the retries after them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from tenacity import AsyncRetrying, retry_if_exception_type, wait_random_exponential

from coordination.errors import OutcomeUnknown, Refused
from p2p.raft.driver import Overloaded

NO_ANSWER = (Refused, OutcomeUnknown, Overloaded)
FIRST_RETRY_SECONDS = 0.5
LONGEST_RETRY_SECONDS = 5.0
T = TypeVar("T")


class LeaderRetries:
    """`pause` sleeps for up to the given seconds, and may return early when the leader changes."""

    def __init__(self, pause: Callable[[float], Awaitable[Any]], on_error: Callable[[Exception], None]) -> None:
        self.pause = pause
        self._on_error = on_error

    async def until_answered(self, ask: Callable[[], Awaitable[T]]) -> T:
        """Retries a call until the leader responds. Jobs keep running meanwhile."""
        async for attempt in AsyncRetrying(
            retry=retry_if_exception_type(NO_ANSWER),
            wait=wait_random_exponential(multiplier=FIRST_RETRY_SECONDS, max=LONGEST_RETRY_SECONDS),
            sleep=self.pause,
            before_sleep=lambda state: self._on_error(state.outcome.exception()),  # type: ignore[union-attr, arg-type]
        ):
            with attempt:
                return await ask()
        raise AssertionError("unreachable: the retries have no limit")
