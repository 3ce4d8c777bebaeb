"""A runner that dies while it is asked something: the worker has another one, and goes on taking jobs."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from p2p.loops import worker_pull
from p2p.runner.client import RunnerUnavailable
from tests.support.patience import HUNG
from tests.unit.p2p.loops.test_worker_pull import Worker


@pytest.mark.parametrize("steps", range(4))
async def test_a_runner_that_dies_while_it_is_asked_is_followed_by_another(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, steps: int
) -> None:
    """What waits for an answer is told of the loss `steps` turns of the event loop before the worker is, as a
    connection does it, or later."""
    monkeypatch.setattr(worker_pull, "RETRY_SECONDS", 0.001)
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
            assert not task.done(), "it has ended without a word"
            await asyncio.sleep(0.001)
    task.cancel()
    assert (await asyncio.wait([task], timeout=HUNG))[0]


async def test_a_runner_that_dies_before_its_work_begins_is_followed_by_another(tmp_path: Path) -> None:
    """What was to be done with it was left lying, and the node's log was full of Python's warnings of that."""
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
