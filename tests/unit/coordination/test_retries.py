"""The retry policies: their pauses, and when their loop continues or gives up."""

import asyncio
import subprocess
import sys
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from coordination import retries
from coordination.retries import BACKOFF, IMMEDIATE, JITTERED, SLOW, STEADY


@pytest.fixture
def pauses(monkeypatch):
    """The pauses so far. Only they advance the clock."""
    taken = []
    monkeypatch.setattr(retries, "time", SimpleNamespace(monotonic=lambda: sum(taken)))
    return taken


@pytest.fixture(params=["blocking", "coroutine"])
def retry(request, pauses):
    def blocking(policy, call, **options):
        return policy.retry(call, sleep=pauses.append, **options)

    def coroutine(policy, call, **options):
        async def call_async():
            return call()

        async def sleep(seconds):
            pauses.append(seconds)

        return asyncio.run(policy.retry_async(call_async, sleep=sleep, **options))

    return blocking if request.param == "blocking" else coroutine


def test_call_is_repeated_until_it_returns_and_each_error_is_reported(retry, pauses):
    errors, reported = [OSError(number) for number in range(7)], []
    assert retry(BACKOFF, Mock(side_effect=[*errors, "done"]), on=OSError, on_retry=reported.append) == "done"
    assert reported == errors
    assert pauses == [0.2, 0.4, 0.8, 1.6, 3.2, 5.0, 5.0]


@pytest.mark.parametrize("on", [OSError, (KeyError, OSError), lambda error: isinstance(error, OSError)])
@pytest.mark.parametrize("earlier", [0, 2])
def test_error_that_is_not_covered_is_raised_without_a_pause(retry, pauses, on, earlier):
    with pytest.raises(ValueError, match="final"):
        retry(STEADY, Mock(side_effect=[OSError()] * earlier + [ValueError("final")]), on=on)
    assert pauses == [0.5] * earlier


@pytest.mark.parametrize(
    ("limit", "calls"), [({"tries": 1}, 1), ({"tries": 3}, 3), ({"seconds": 0}, 1), ({"seconds": 2.5}, 4)]
)
def test_last_error_is_raised_at_the_limit(retry, pauses, limit, calls):
    reported = []
    with pytest.raises(OSError, match=f"try {calls}"):
        retry(
            SLOW,
            Mock(side_effect=[OSError(f"try {n}") for n in range(1, 9)]),
            on=OSError,
            on_retry=reported.append,
            **limit,
        )
    assert len(pauses) == len(reported) == calls - 1


def test_time_limit_includes_the_first_try(retry, pauses):
    def slow_failure():
        pauses.append(10)
        raise OSError("slow")

    with pytest.raises(OSError, match="slow"):
        retry(SLOW, slow_failure, on=OSError, seconds=5)
    assert pauses == [10]


def test_jitter_spreads_pauses_below_the_growing_bound():
    for failures, bound in [(1, 0.5), (3, 2.0), (10_000, 5.0)]:
        drawn = [JITTERED.pause_seconds(failures) for _ in range(200)]
        assert 0 <= min(drawn) < bound / 2 < max(drawn) <= bound


async def test_cancellation_during_a_later_try_is_not_retried():
    errors, is_waiting = [OSError()], asyncio.Event()

    async def call():
        if errors:
            raise errors.pop()
        is_waiting.set()
        await asyncio.Event().wait()

    task = asyncio.create_task(IMMEDIATE.retry_async(call, on=lambda error: True))
    await is_waiting.wait()
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


def test_call_that_succeeds_imports_neither_tenacity_nor_asyncio():
    program = (
        "import sys; from coordination.retries import QUICK; QUICK.retry(int, on=OSError);"
        "print({'tenacity', 'asyncio'} & set(sys.modules))"
    )
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "set()\n"
