"""A parked claim also sees changes that happen during a scheduling round."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from concurrent.futures import Future
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from coordination.leader.term.rounds import WorkerCapacity
from coordination.queue import commands as c
from coordination.scheduling.fit import Offer
from tests.support.patience import HUNG
from tests.unit.coordination.drive import T0, new_job
from tests.unit.coordination.leader.test_new_leader import LocalLeader

FULL, FREE = Offer(node="w1", cpus=0), Offer(node="w1", cpus=4)


class SlowLeader(LocalLeader):
    """A leader whose queries the test completes, so that it can act in the middle of a round."""

    def __init__(self, path: str) -> None:
        super().__init__(path)
        self.asked: list[tuple[Future[Any], Callable[[], Any]]] = []

    def query(self, question: Callable[[], Any]) -> Future[Any]:
        future: Future[Any] = Future()
        self.asked.append((future, question))
        return future

    async def next_query(self) -> tuple[Future[Any], Callable[[], Any]]:
        async with asyncio.timeout(HUNG):
            while not self.asked:
                await asyncio.sleep(0)
        return self.asked.pop(0)

    async def answer_next(self) -> None:
        future, question = await self.next_query()
        future.set_result(question())

    def submit(self, id: str) -> None:
        self.apply(c.Submit(T0, (new_job(id),), "", ""))


@pytest.fixture
async def slow(tmp_path: Path) -> AsyncIterator[SlowLeader]:
    made = SlowLeader(str(tmp_path / "state.db"))
    await made.dispatcher.begin_term()
    await made.answer_next()  # a new leader reads the queue once, even without claims
    yield made
    made.reader.close()
    made.state.close()


async def claim(slow: SlowLeader) -> Any:
    async with asyncio.timeout(HUNG):
        jobs, _ = await slow.dispatcher.placement.claim("w1", wait_seconds=60)
    return [job["id"] for job in jobs]


async def test_capacity_freed_during_a_round_is_used_immediately(slow: SlowLeader) -> None:
    slow.submit("j1")
    slow.dispatcher.placement.update_capacity(WorkerCapacity(FULL, FREE, 8))
    claiming = asyncio.create_task(claim(slow))
    future, question = await slow.next_query()
    slow.dispatcher.placement.update_capacity(WorkerCapacity(FREE, FREE, 8))
    future.set_result(question())  # based on the old capacity, so nothing fits
    assert await claiming == ["j1"]


async def test_round_does_not_read_unchanged_lanes(slow: SlowLeader) -> None:
    slow.query = Mock(side_effect=AssertionError("the lanes were read"))
    slow.dispatcher.placement.update_capacity(WorkerCapacity(FREE, FREE, 8))
    assert await slow.dispatcher.placement.claim("w1", wait_seconds=0) == ([], [])


async def test_job_submitted_during_a_round_is_seen_immediately(slow: SlowLeader) -> None:
    slow.submit("gone")  # only changed lanes are read
    slow.apply(c.Cancel(T0, ("gone",), "why"))
    slow.dispatcher.placement.update_capacity(WorkerCapacity(FREE, FREE, 8))
    claiming = asyncio.create_task(claim(slow))
    future, question = await slow.next_query()
    answer = question()  # before the submit
    slow.submit("late")
    future.set_result(answer)
    assert await claiming == ["late"]
    assert slow.asked == [], "the submit event already carried the lanes"


async def test_claim_of_a_disconnected_worker_takes_nothing(slow: SlowLeader) -> None:
    slow.submit("j1")
    slow.dispatcher.placement.update_capacity(WorkerCapacity(FREE, FREE, 8))
    assert await slow.dispatcher.placement.claim("w1", wait_seconds=60, gone=lambda: True) == ([], [])
    assert slow.asked == []
