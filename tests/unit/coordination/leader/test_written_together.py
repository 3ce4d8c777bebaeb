"""Large entries that belong to one request share a write, two at a time."""

from __future__ import annotations

import asyncio

import pytest

from coordination.leader.batches import MOST_ENDS, MOST_ITEMS
from coordination.leader.dispatcher import WorkerCapacity
from coordination.queue import commands as c
from coordination.scheduling.fit import Offer
from tests.unit.coordination.leader.test_claimed_at_once import Leader, leader

__all__ = ["leader"]


async def ends_of(leader: Leader, many: int) -> tuple[c.AttemptDone, ...]:
    await leader.submit(*[{"requires": {"cpus": 0}}] * many)
    offer = Offer(node="w", cpus=1)
    leader.dispatcher.update_capacity(WorkerCapacity(offer, offer, many))
    jobs, _ = await leader.dispatcher.claim("w", wait_seconds=0)
    assert len(jobs) == many
    leader.proposed.clear()
    return tuple(c.AttemptDone(job["id"], 1, "w", True, None, None, 0, True, 0, "exit") for job in jobs)


async def test_the_first_parts_of_a_batch_are_made_in_the_write_that_lays_it_out(leader: Leader) -> None:
    await leader.submit(*[{}] * (2 * MOST_ITEMS + 1))
    assert leader.proposed == [("Lay", True), ("Wake", True), ("Wake", False), ("Wake", False)]
    assert leader.state.pending_total == 2 * MOST_ITEMS + 1


async def test_a_batch_that_is_laid_out_is_not_said_to_be_refused_because_what_follows_is(leader: Leader) -> None:
    leader.refuses, leader.holds = "Wake", True
    submitting = asyncio.ensure_future(leader.submit(*[{}] * (2 * MOST_ITEMS)))
    while not leader.waiting:
        await asyncio.sleep(0)
    leader.refuses, leader.holds = "", False
    leader.write(1)
    assert len(await submitting) == leader.state.pending_total == 2 * MOST_ITEMS


async def test_each_end_gets_its_own_answer(leader: Leader) -> None:
    ends = list(await ends_of(leader, 2 * MOST_ENDS + 10))
    stale = [3, MOST_ENDS + 3, 2 * MOST_ENDS + 3]
    for at in stale:
        ends[at] = ends[at]._replace(attempt=7)
    refusals = await leader.dispatcher.finish(tuple(ends))
    assert leader.proposed == [("Finish", True), ("Finish", False), ("Finish", False)]
    assert len(refusals) == len(ends)
    assert [at for at, refusal in enumerate(refusals) if refusal is not None] == stale


async def test_ends_that_the_journal_does_not_take_are_an_error(leader: Leader) -> None:
    ends = await ends_of(leader, 2 * MOST_ENDS)
    leader.refuses = "Finish"
    with pytest.raises(ConnectionError):
        await leader.dispatcher.finish(ends)
    assert leader.state.unfinished_total == len(ends)
