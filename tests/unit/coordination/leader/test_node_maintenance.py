"""Cordons and drains: no change is lost, and none undoes a change made by someone else."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import pytest

from coordination.errors import OutcomeUnknown, Refused
from coordination.leader.files.departures import FOR_REMOVAL
from coordination.leader.term.rounds import WorkerCapacity
from coordination.queue import commands as c
from coordination.scheduling.fit import Offer
from tests.unit.coordination.drive import T0, new_job
from tests.unit.coordination.leader.test_new_leader import LocalLeader, leading

FREE = Offer(node="w", cpus=4)


class Journal(LocalLeader):
    """A journal that commits immediately and can lose the response."""

    silent = False

    def propose(self, body: bytes, *, more: bool = False) -> Future[Any]:
        answer = super().propose(body)
        if self.silent:
            answer = Future()
            answer.set_exception(OutcomeUnknown("no answer"))
        return answer


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[Journal]:
    async with leading(Journal(str(tmp_path / "state.db"))) as made:
        yield made


def mark_of(leader: Journal, node: str = "w") -> tuple[bool, bool, str] | None:
    found = {mark.node: mark for mark in leader.reader.nodes()}
    mark = found.get(node)
    assert leader.dispatcher.maintenance.marks.get(node) == mark
    return None if mark is None else (bool(mark.cordoned), bool(mark.draining), mark.reason)


async def test_concurrent_cordon_and_drain_both_apply(leader: Journal) -> None:
    await asyncio.gather(
        leader.dispatcher.maintenance.mark("w", cordoned=True, reason="odd noises"),
        leader.dispatcher.maintenance.mark("w", draining=True, reason="a new disk"),
    )
    assert mark_of(leader) == (True, True, "a new disk")


async def test_remaining_mark_keeps_its_reason(leader: Journal) -> None:
    await leader.dispatcher.maintenance.mark("w", draining=True, reason="a new disk")
    await leader.dispatcher.maintenance.mark("w", cordoned=False, reason="operator")
    assert mark_of(leader) == (False, True, "a new disk")


async def test_only_undrain_ends_a_drain_for_removal(leader: Journal) -> None:
    maintenance = leader.dispatcher.maintenance
    await maintenance.mark("w", draining=True, reason=f"{FOR_REMOVAL}sold")
    await maintenance.mark("w", cordoned=True, reason="odd noises")
    await maintenance.mark("w", draining=True, reason="fleet down")
    await leader.dispatcher.placement.leave("w", 10)
    await leader.dispatcher.heartbeats.receive("w", [], first=True)
    assert maintenance.removal_ms("w")
    await maintenance.mark("w", draining=False, reason="operator")
    assert (maintenance.removal_ms("w"), mark_of(leader)) == (0, (True, False, "fleet down"))


async def test_returning_node_clears_its_own_leave_notice(leader: Journal) -> None:
    await leader.dispatcher.placement.leave("w", 10)
    assert mark_of(leader) == (False, True, "its machine is being taken away")
    await leader.dispatcher.heartbeats.receive("w", [], first=True)
    assert mark_of(leader) is None


async def test_a_node_that_comes_back_does_not_lift_an_operators_cordon(leader: Journal) -> None:
    await leader.dispatcher.maintenance.mark("w", cordoned=True, reason="odd noises")
    await leader.dispatcher.placement.leave("w", 10)
    await leader.dispatcher.heartbeats.receive("w", [], first=True)
    assert mark_of(leader) == (True, False, "odd noises")


async def test_a_node_that_comes_back_does_not_lift_an_operators_drain(leader: Journal) -> None:
    await leader.dispatcher.maintenance.mark("w", draining=True, deadline_ms=T0 + 3_600_000, reason="a new disk")
    await leader.dispatcher.placement.leave("w", 10)
    assert leader.dispatcher.maintenance.marks["w"].deadline_ms == T0 + 10_000
    await leader.dispatcher.heartbeats.receive("w", [], first=True)
    assert mark_of(leader) == (False, True, "a new disk")


async def test_mark_applies_even_if_its_response_was_lost(leader: Journal) -> None:
    leader.silent = True
    with pytest.raises(OutcomeUnknown):
        await leader.dispatcher.maintenance.mark("w", cordoned=True, reason="odd noises")
    leader.silent = False
    await leader.dispatcher.placement.tick()
    assert mark_of(leader) == (True, False, "odd noises")
    assert leader.dispatcher.rounds.unschedulable == {"w": "cordoned"}


async def test_nothing_is_placed_on_a_node_while_its_mark_is_being_committed(leader: Journal) -> None:
    """Otherwise a job could arrive after the drain was acknowledged and the node was reported as drained."""
    leader.apply(c.Submit(T0, (new_job("a"),), "", ""))
    barred = []
    propose = leader.propose

    def look(body: bytes, **more: bool) -> Future[Any]:
        barred.append(dict(leader.dispatcher.rounds.unschedulable))
        return propose(body)

    leader.propose = look  # type: ignore[method-assign]
    await leader.dispatcher.maintenance.mark("w", draining=True, reason="a new disk")
    assert barred == [{"w": "draining"}]


async def test_deposed_leader_rejects_a_parked_claim_instead_of_returning_no_jobs(leader: Journal) -> None:
    """The worker would take a response without a mark to mean that the mark was removed."""
    await leader.dispatcher.maintenance.mark("w", draining=True, reason="a new disk")
    leader.dispatcher.placement.update_capacity(WorkerCapacity(FREE, FREE, 1))
    claiming = asyncio.create_task(leader.dispatcher.placement.claim("w", wait_seconds=60))
    while not leader.dispatcher.rounds.parked("w"):
        await asyncio.sleep(0)
    leader.dispatcher.end_term()
    with pytest.raises(Refused):
        await claiming


async def test_marks_of_machines_that_never_came_back_are_forgotten_with_them(leader: Journal) -> None:
    await leader.dispatcher.placement.leave("w", 10)
    await leader.dispatcher.maintenance.mark("kept", cordoned=True, reason="odd noises")
    leader.clock.advance(999)
    await leader.dispatcher.operator.forget_machines(1_000)
    assert mark_of(leader) is not None
    leader.clock.advance(1)
    await leader.dispatcher.operator.forget_machines(1_000)
    assert mark_of(leader) is None
    assert mark_of(leader, "kept") == (True, False, "odd noises")


async def test_capacity_of_a_worker_that_never_claimed_is_forgotten(leader: Journal) -> None:
    leader.dispatcher.placement.update_capacity(WorkerCapacity(FREE, FREE, 1))
    leader.clock.advance(1_000)
    await leader.dispatcher.operator.clear_inactive_workers(1_000)
    assert leader.dispatcher.rounds.capacities == {}


async def test_released_pool_node_is_forgotten_with_its_mark(leader: Journal) -> None:
    leader.dispatcher.placement.update_capacity(WorkerCapacity(FREE, FREE, 1, pool="rented"))
    await leader.dispatcher.maintenance.mark("w", draining=True, reason=f"{FOR_REMOVAL}idle")
    await leader.dispatcher.operator.forget_gone(["w"])
    assert (mark_of(leader), leader.dispatcher.rounds.capacities) == (None, {})
