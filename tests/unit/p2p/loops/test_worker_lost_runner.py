"""If the runner dies during a request, the worker connects to a new one and continues to take jobs."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from p2p.runner.client import RunnerUnavailable
from tests.support.patience import HUNG
from tests.unit.p2p.loops.test_worker_pull import Worker


@pytest.mark.parametrize("steps", range(4))
async def test_runner_that_dies_during_a_request_is_replaced(tmp_path: Path, quick_retries: None, steps: int) -> None:
    """The pending request fails `steps` event loop iterations before the worker learns of the lost connection."""
    worker = Worker(tmp_path)
    worker.loop.interval_seconds = 0.001
    asked: asyncio.Future[list[Any]] = asyncio.get_running_loop().create_future()

    async def sample() -> list[Any]:
        return await asked if worker.runner.connections == 1 else []

    worker.runner.sample = sample  # type: ignore[method-assign]
    task = asyncio.create_task(worker.loop.run())
    await worker.holds("before")
    asked.set_exception(RunnerUnavailable("the runner closed the connection"))
    for _ in range(steps):
        await asyncio.sleep(0)
    worker.runner.lose()
    worker.dispatcher.give("after")
    async with asyncio.timeout(HUNG):
        while ("after", 1) not in worker.runner.started:
            assert not task.done(), "the loop exited silently"
            await asyncio.sleep(0.001)
    task.cancel()
    assert (await asyncio.wait([task], timeout=HUNG))[0]


async def test_runner_that_dies_right_after_connecting_is_replaced(tmp_path: Path) -> None:
    """The coroutines for the lost runner must not be left unawaited, which would log warnings."""
    worker = Worker(tmp_path)
    worker.loop.interval_seconds = 0.001
    connect = worker.runner.connect

    async def connect_and_lose() -> list[Any]:
        known = await connect()
        if worker.runner.connections == 1:
            worker.runner.lose()
        return known

    worker.runner.connect = connect_and_lose  # type: ignore[method-assign]
    task = asyncio.create_task(worker.loop.run())
    await worker.holds("after")
    assert worker.runner.connections == 2
    task.cancel()
    assert (await asyncio.wait([task], timeout=HUNG))[0]
