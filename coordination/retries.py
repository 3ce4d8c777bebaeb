"""The named retry policies, and the loop that applies them.

A policy says only how long to pause after a failure. The caller says which errors are worth another try, and when to
give up, because both depend on the call::

    await STEADY.retry_async(lambda: leader.describe(keys), on=NO_ANSWER, seconds=30.0)

A loop that keeps state between its tries, such as a transfer that resumes, takes only its pauses from a policy, with
`pause_seconds`.

The first try does not involve tenacity, which is imported after the first failure. A call that succeeds therefore costs
almost nothing, and `p2pctl` starts without that import. A node has already imported tenacity when it starts, so the
import never blocks its event loop.
"""

from __future__ import annotations

import math
import random
import time
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from coordination.backoff import doubled

if TYPE_CHECKING:
    from tenacity import RetryCallState

T = TypeVar("T")
# The types of the errors that are retried, as in an `except` clause, or a function that says whether an error is.
Retried = type[Exception] | tuple[type[Exception], ...] | Callable[[Exception], bool]


class RetryPolicy(NamedTuple):
    """The pause starts at `first_seconds`, and doubles after each failure until it reaches `longest_seconds`. With
    `jitter`, it is a random time up to that length."""

    first_seconds: float
    longest_seconds: float
    jitter: bool = False

    def pause_seconds(self, failures: int = 1) -> float:
        """The pause after this number of failures in a row."""
        seconds = doubled(self.first_seconds, failures, self.longest_seconds)
        if not self.jitter:
            return seconds
        return random.uniform(0.0, seconds)  # noqa: S311 - not a secret

    def retry(
        self,
        call: Callable[[], T],
        *,
        on: Retried,
        seconds: float = math.inf,
        tries: float = math.inf,
        on_retry: Callable[[Exception], object] | None = None,
        sleep: Callable[[float], object] | None = None,
    ) -> T:
        """Calls until the call returns, or raises an error that `on` does not cover.

        An error is also raised if it ends the last of `tries`, or if `seconds` have passed since the first try started.
        That limit never interrupts a try. `on_retry` gets each error that is retried, before the pause. `sleep`
        replaces the ordinary sleep, for a pause that can end early.
        """
        deadline = time.monotonic() + seconds
        try:
            return call()
        except Exception as error:
            if not _covers(on, error):
                raise
            first_error = [error]
        from tenacity import Retrying

        def next_try() -> T:
            if first_error:  # tenacity counts the first failure, and pauses after it, like any other
                raise first_error.pop()
            return call()

        return Retrying(**self._options(on, deadline, tries, on_retry, sleep))(next_try)

    async def retry_async(
        self,
        call: Callable[[], Awaitable[T]],
        *,
        on: Retried,
        seconds: float = math.inf,
        tries: float = math.inf,
        on_retry: Callable[[Exception], object] | None = None,
        sleep: Callable[[float], Awaitable[object]] | None = None,
    ) -> T:
        """Like `retry`, for a coroutine. A cancellation is never retried."""
        deadline = time.monotonic() + seconds
        try:
            return await call()
        except Exception as error:
            if not _covers(on, error):
                raise
            first_error = [error]
        from tenacity import AsyncRetrying

        async def next_try() -> T:
            if first_error:
                raise first_error.pop()
            return await call()

        return await AsyncRetrying(**self._options(on, deadline, tries, on_retry, sleep))(next_try)

    def _options(
        self,
        on: Retried,
        deadline: float,
        tries: float,
        on_retry: Callable[[Exception], object] | None,
        sleep: Callable[[float], object] | None,
    ) -> dict[str, Any]:
        """The arguments of tenacity's `Retrying` and `AsyncRetrying`."""

        def is_retried(state: RetryCallState) -> bool:
            error = state.outcome.exception() if state.outcome is not None else None
            is_first = state.attempt_number == 1  # `on` has already accepted that error
            return isinstance(error, Exception) and (is_first or _covers(on, error))

        options: dict[str, Any] = {
            "retry": is_retried,
            "wait": lambda state: self.pause_seconds(state.attempt_number),
            "stop": lambda state: state.attempt_number >= tries or time.monotonic() >= deadline,
            "reraise": True,
        }
        if on_retry is not None:
            options["before_sleep"] = lambda state: on_retry(state.outcome.exception())
        if sleep is not None:
            options["sleep"] = sleep
        return options


def _covers(on: Retried, error: Exception) -> bool:
    return isinstance(error, on) if isinstance(on, type | tuple) else on(error)


# The next try does not depend on time: it goes to another node, or reads a record that has just changed.
IMMEDIATE = RetryPolicy(0.0, 0.0)
# A user or a connection waits for the call, and the obstacle usually lasts a moment, as an election does.
QUICK = RetryPolicy(0.2, 0.2)
# The default for a call that is cheap to repeat.
STEADY = RetryPolicy(0.5, 0.5)
# Background work, or a call that costs the other side some effort.
SLOW = RetryPolicy(1.0, 1.0)
# A transfer, which gets a few tries before its source counts as lost.
BACKOFF = RetryPolicy(0.2, 5.0)
# A call that all nodes make at the same time, as after the loss of the leader. Jitter spreads their tries.
JITTERED = RetryPolicy(0.5, 5.0, jitter=True)
