"""Calls share a thread, and keep their own outcomes."""

import asyncio
import threading

import pytest

from p2p.system.batched_threads import BatchedThreads
from tests.support.patience import HUNG


async def test_calls_of_one_turn_share_a_thread_and_resume_together():
    threads, worked = BatchedThreads(4, "test", batch_seconds=HUNG), []

    async def call():
        await threads.run(lambda: worked.append(threading.get_ident()))
        return len(worked)

    assert await asyncio.gather(*(call() for _ in range(50))) == [50] * 50
    assert len(set(worked)) == 1
    await threads.stop()


async def test_blocked_call_holds_up_neither_earlier_nor_later_calls():
    threads, release = BatchedThreads(4, "test", batch_seconds=0.001), threading.Event()
    calls = [(int, "1"), (release.wait, HUNG), (int, "3")]
    earlier, blocked, later = (asyncio.create_task(threads.run(*call)) for call in calls)
    assert await asyncio.gather(earlier, later) == [1, 3]
    release.set()
    assert await blocked
    await threads.stop()


async def test_error_reaches_only_its_own_caller():
    threads = BatchedThreads(4, "test")
    calls = [(int, "x"), (next, iter(())), (int, "3")]
    outcomes = await asyncio.gather(*(threads.run(*call) for call in calls), return_exceptions=True)
    assert [type(outcome) for outcome in outcomes] == [ValueError, RuntimeError, int]
    await threads.stop()


async def test_cancelled_call_that_has_not_begun_is_skipped():
    threads, release, worked = BatchedThreads(1, "test"), threading.Event(), []
    calls = [(release.wait, HUNG), (worked.append, "cancelled"), (worked.append, "kept")]
    first, cancelled, kept = (asyncio.create_task(threads.run(*call)) for call in calls)
    await asyncio.sleep(0)
    cancelled.cancel()
    release.set()
    await asyncio.gather(first, kept)
    assert worked == ["kept"]
    await threads.stop()


async def test_stop_leaves_no_caller_waiting():
    threads = BatchedThreads(1, "test")
    call = asyncio.create_task(threads.run(int, "1"))
    await asyncio.sleep(0)
    await threads.stop()
    with pytest.raises(asyncio.CancelledError):
        await call
