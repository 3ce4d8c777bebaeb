"""Large entries that belong to one request share a write, two at a time."""

from __future__ import annotations

import asyncio

import pytest

from coordination.leader.proposals import MOST_ENDS, MOST_ITEMS
from coordination.leader.term.rounds import WorkerCapacity
from coordination.queue import commands as c
from coordination.scheduling.fit import Offer
from tests.unit.coordination.leader.placing.test_immediate_claims import Leader, leader

__all__ = ["leader"]


async def ends_of(leader: Leader, many: int) -> tuple[c.AttemptDone, ...]:
    await leader.submit(*[{"requires": {"cpus": 0}}] * many)
    offer = Offer(node="w", cpus=1)
    leader.dispatcher.placement.update_capacity(WorkerCapacity(offer, offer, many))
    jobs, _ = await leader.dispatcher.placement.claim("w", wait_seconds=0)
    assert len(jobs) == many
    leader.proposed.clear()
    return tuple(c.AttemptDone(job["id"], 1, "w", True, None, None, 0, True, 0, "exit") for job in jobs)


async def test_first_parts_of_a_batch_share_a_write_with_its_lay_command(leader: Leader) -> None:
    await leader.submit(*[{}] * (2 * MOST_ITEMS + 1))
    assert leader.proposed == [("Lay", True), ("Wake", True), ("Wake", False), ("Wake", False)]
    assert leader.state.pending_total == 2 * MOST_ITEMS + 1


async def test_laid_out_batch_succeeds_even_if_the_next_proposal_fails(leader: Leader) -> None:
    leader.refuses, leader.holds = "Wake", True
    submitting = asyncio.ensure_future(leader.submit(*[{}] * (2 * MOST_ITEMS)))
    while not leader.waiting:
        await asyncio.sleep(0)
    leader.refuses, leader.holds = "", False
    leader.write(1)
    assert len(await submitting) == leader.state.pending_total == 2 * MOST_ITEMS


async def test_each_result_gets_its_own_response(leader: Leader) -> None:
    ends = list(await ends_of(leader, 2 * MOST_ENDS + 10))
    stale = [3, MOST_ENDS + 3, 2 * MOST_ENDS + 3]
    for at in stale:
        ends[at] = ends[at]._replace(attempt=7)
    refusals = await leader.dispatcher.results.finish(tuple(ends))
    assert leader.proposed == [("Finish", True), ("Finish", False), ("Finish", False)]
    assert len(refusals) == len(ends)
    assert [at for at, refusal in enumerate(refusals) if refusal is not None] == stale


async def test_finish_raises_if_the_journal_rejects_the_entries(leader: Leader) -> None:
    ends = await ends_of(leader, 2 * MOST_ENDS)
    leader.refuses = "Finish"
    with pytest.raises(ConnectionError):
        await leader.dispatcher.results.finish(ends)
    assert leader.state.unfinished_total == len(ends)
