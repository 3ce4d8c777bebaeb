"""`run_periodically`: the order of runs and pauses, and what ends them."""

import asyncio
from types import SimpleNamespace

import pytest

from p2p.system import tasks
from p2p.system.tasks import cancel_all, run_periodically
from tests.support.patience import HUNG


@pytest.mark.parametrize(("wait_first", "before"), [(False, []), (True, [5])])
async def test_work_alternates_with_pauses_that_it_may_choose_until_it_raises(monkeypatch, wait_first, before):
    steps, requested = [], [None, 0, 7, None]

    async def sleep(seconds):
        steps.append(seconds)

    async def work():
        steps.append("work")
        return requested.pop(0)

    monkeypatch.setattr(tasks, "asyncio", SimpleNamespace(sleep=sleep))
    with pytest.raises(IndexError):
        await run_periodically(work, 5, wait_first=wait_first)
    assert steps == [*before, "work", 5, "work", 0, "work", 7, "work", 5, "work"]


async def test_wake_during_a_run_starts_one_more_run():
    wake, runs = asyncio.Event(), asyncio.Queue()
    wakes_left = [wake]

    async def work():
        runs.put_nowait(wake.is_set())
        if wakes_left:
            wakes_left.pop().set()

    task = asyncio.create_task(run_periodically(work, 10 * HUNG, wake=wake))
    async with asyncio.timeout(HUNG):
        assert [await runs.get(), await runs.get()] == [False, False]
    await cancel_all([task])
    assert task.cancelled()
    assert runs.empty()
