"""The leader has workers measure routes before it starts a gang, and tells the user what is missing."""

from __future__ import annotations

import asyncio
import re
from dataclasses import replace

import pytest

from coordination import job_warnings
from coordination.jobs.features import CURRENT, ROUTE_CHECKS
from coordination.leader.term import route_checks
from coordination.leader.term.rounds import WorkerCapacity
from coordination.leader.term.route_checks import ProbeListener, ProbeResult
from coordination.scheduling.gangs import PATIENCE_MS
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.to_leader.heartbeats import _warning_of
from tests.support.patience import HUNG
from tests.unit.coordination.leader.placing.test_rounds import Workers
from tests.unit.coordination.leader.test_new_leader import leading
from tests.unit.coordination.scheduling.virtual_cluster import box

LISTENER = ProbeListener(32_000, b"key", ("public", "lan"))


@pytest.fixture
async def leader(tmp_path):
    async with leading(Workers(str(tmp_path / "state.db"))) as made, asyncio.timeout(HUNG):
        yield made


def claims(leader, *workers):
    for worker in workers:
        offer = replace(box(worker), features=CURRENT | {ROUTE_CHECKS})
        leader.dispatcher.placement.update_capacity(WorkerCapacity(offer, offer, 8))
    return [asyncio.ensure_future(leader.dispatcher.placement.claim(name, wait_seconds=3_600)) for name in workers]


async def summon(leader, *workers):
    leader.submit("g", requires='{"nodes":2,"prefer":"memory"}', spec=b'{"command":["true"],"nodes":2}')
    assert await asyncio.gather(*claims(leader, *workers)) == [([], [])] * 2
    assert all(map(leader.dispatcher.rounds.route_checks.take_summons, workers))


async def measure(leader, workers, addresses):
    checks = leader.dispatcher.rounds.route_checks
    for worker, probes in zip(
        workers, await asyncio.gather(*(checks.next_probes(w, LISTENER) for w in workers)), strict=True
    ):
        await checks.report(worker, [ProbeResult(probe.node, addresses, "lan: no response") for probe in probes])


def why(leader):
    return leader.dispatcher.waiting.diagnose(leader.reader.job("g", history=False), ahead=0).says


async def test_gang_gets_the_addresses_that_worked_and_the_listeners_close_later(leader):
    await summon(leader, "a", "b")
    waiting = claims(leader, "a", "b")
    assert why(leader).startswith("waits for a test of the routes between a, b")
    await measure(leader, "ab", ("lan",))
    for (job,), _ in await asyncio.gather(*waiting):
        assert (job["gang"]["master_addr"], job["gang"]["addresses"]) == ("lan", ["lan", "lan"])
    leader.clock.advance(route_checks.IDLE_MS + 1)
    assert await leader.dispatcher.rounds.route_checks.next_probes("a", LISTENER) is None


async def test_missing_route_is_named_while_the_gang_waits_and_after_it_has_started_anyway(leader, tmp_path):
    await summon(leader, "a", "b")
    await measure(leader, "ab", ())
    await leader.dispatcher.placement.tick()
    assert re.search(r"even when idle: [ab] cannot connect to [ab] \(lan: no response\); put the nodes on", why(leader))
    assert "it starts in " in why(leader)
    await measure(leader, "ab", ())  # failed routes are repeated
    leader.clock.advance(PATIENCE_MS)
    waiting = claims(leader, "a", "b")
    await leader.parked(2)
    await leader.dispatcher.placement.tick()
    await asyncio.gather(*waiting)  # the repetition summons them again
    assert all(map(leader.dispatcher.rounds.route_checks.take_summons, "ab"))
    ((job,), _), _ = await asyncio.gather(*claims(leader, "a", "b"))
    warning = _warning_of(Allocations("a", box("a"), tmp_path, 1).add(job))
    assert warning == job_warnings.NO_ROUTE("a cannot connect to b (lan: no response)")


async def test_gang_says_why_it_waits_for_one_architecture_and_warns_if_it_mixes_them(leader, tmp_path):
    placement = leader.dispatcher.placement
    for name, arch, free_cpus in (("a", "aarch64", 8), ("b", "x86_64", 8), ("c", "x86_64", 0)):
        total = replace(box(name), arch=arch, features=CURRENT)
        placement.update_capacity(WorkerCapacity(replace(total, cpus=free_cpus), total, 8))
    spec = b'{"command":["true"],"nodes":2}'
    leader.submit("g", requires='{"nodes":2,"routes":"ignore"}', spec=spec)
    leader.submit("mixed", requires='{"nodes":2,"not_nodes":["c"],"routes":"ignore"}', spec=spec)
    ((job,), _), _ = await asyncio.gather(*(placement.claim(name, wait_seconds=3_600) for name in "ab"))
    assert job["id"] == "mixed"
    assert "aarch64 and x86_64" in str(_warning_of(Allocations("a", box("a"), tmp_path, 1).add(job)))
    assert "2 nodes of one architecture, and only a (aarch64), b (x86_64) fit now" in why(leader)


async def test_gang_avoids_a_worker_that_does_not_respond_to_its_summons(leader):
    await summon(leader, "a", "b")
    checks = leader.dispatcher.rounds.route_checks
    leader.clock.advance(route_checks.SILENT_MS + 1)
    polling = asyncio.ensure_future(checks.next_probes("b", LISTENER))
    await asyncio.sleep(0)
    await leader.dispatcher.placement.tick()
    await leader.dispatcher.placement.tick()
    assert "a does not respond to a test of its routes" in why(leader)
    polling.cancel()
    waiting = claims(leader, "b")
    await asyncio.gather(*claims(leader, "c"))
    assert checks.take_summons("c")
    waiting += claims(leader, "c")
    await measure(leader, "bc", ("lan",))
    assert [jobs[0]["gang"]["members"] for jobs, _ in await asyncio.gather(*waiting)] == [["b", "c"]] * 2
