"""Seeded fleets under a steady stream of one kind. A fault of the jobs cordons no node, and a broken node is cordoned.

One node has most of the slots, so it collects a series of failures while the others still complete older jobs.
"""

from __future__ import annotations

import json
import random
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.jobs.kinds import Kind
from coordination.queue import commands as c
from tests.unit.coordination.leader.harness import LeaderWithWorkers

SLOTS = {"n1": 8, "n2": 2, "n3": 2}
STEP_MS, QUEUED = 5_000, 16
GOOD: dict[str, Any] = {"command": ["play", "--sims", "100"], "working_dir": "1" * 64}
BAD: dict[str, dict[str, Any]] = {
    "code": {"working_dir": "2" * 64},
    "param": {"command": ["play", "--sims", "0"]},
    "missing argument": {"command": ["play"]},
    "variable": {"env": {"THREADS": "0"}},
    "input": {"inputs": {"model": {"url": "file:///models/2"}}},
}
pytestmark = pytest.mark.system
SEEDS = [0, 1, *(pytest.param(seed, marks=pytest.mark.campaign("simulation")) for seed in range(2, 20))]


class Fleet:
    def __init__(self, leader: LeaderWithWorkers, seed: int) -> None:
        self.leader, self.random = leader, random.Random(seed)
        self.max_attempts = 3 if seed % 2 else 1
        self.steps_per_job = (2, 5)
        self.has_new_models = False  # one a minute
        self.change: dict[str, Any] = {}  # of the definition, which makes new jobs fail everywhere
        self.failing: set[str] = set()  # the nodes on which every attempt fails
        self._bad: set[str] = set()
        self._pending: list[str] = []
        self._failed_on: dict[str, list[str]] = {}
        self._running: dict[str, tuple[str, int, bool]] = {}  # node, end and success, by job

    async def run(self, steps: int) -> set[str]:
        """Returns the cordoned nodes, as soon as there is one."""
        for _ in range(steps):
            self._populate()
            self._place()
            self.leader.clock.advance(STEP_MS)
            self._finish()
            self.leader.add_workers(*SLOTS)
            self.leader.dispatcher.rounds.wake(everything=True)
            await self.leader.turn(1)
            if self.leader.dispatcher.maintenance.marks:
                break
        return set(self.leader.dispatcher.maintenance.marks)

    def crash(self, node: str) -> None:
        """Breaks a node, with the attempts that are running there."""
        self.failing = {node}
        self._running |= {job: (node, 0, False) for job, (where, _, _) in self._running.items() if where == node}

    def _populate(self) -> None:
        while len(self._pending) < QUEUED:
            seed, spec = len(self._failed_on), GOOD | self.change
            if self.has_new_models:
                spec["inputs"] = {"model": {"url": f"file:///models/{self.leader.clock.now // 60_000}"}}
            job, spec["command"] = f"j{seed}", [*spec["command"], "--seed", str(seed)]
            self.leader.submit(job, kind="selfplay", spec=json.dumps(spec).encode(), max_attempts=self.max_attempts)
            self._pending.append(job)
            self._failed_on[job] = []
            if self.change:
                self._bad.add(job)

    def _place(self) -> None:
        now = self.leader.clock.now
        for node in self.random.sample(list(SLOTS), len(SLOTS)):
            free = SLOTS[node] - sum(where == node for where, _, _ in self._running.values())
            for job in [job for job in self._pending if node not in self._failed_on[job]][:free]:
                self._pending.remove(job)
                self.leader.give(job, node)
                self.leader.apply(c.Begin(now, node, (c.Began(job, self.leader.attempts[job], now),)))
                ok = job not in self._bad and node not in self.failing
                steps_to_fail = 1 if node == "n1" else self.random.randint(1, 6)  # the others start more slowly
                steps = self.random.randint(*self.steps_per_job) if ok else steps_to_fail
                self._running[job] = (node, now + steps * STEP_MS, ok)

    def _finish(self) -> None:
        for job, (node, end_ms, ok) in list(self._running.items()):
            if end_ms <= self.leader.clock.now:
                del self._running[job]
                self.leader.end(job, node, ok=ok)
                if not ok:
                    self._failed_on[job].append(node)
                    if len(self._failed_on[job]) < self.max_attempts:
                        self._pending.insert(0, job)


@pytest.fixture(params=SEEDS)
async def fleet(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Fleet]:
    """A fleet on which the kind has succeeded for a while."""
    leader = LeaderWithWorkers(str(tmp_path / "state.db"))
    await leader.dispatcher.begin_term()
    leader.dispatcher.kinds.by_name["selfplay"] = Kind(command=["play"])
    fleet = Fleet(leader, request.param)
    assert not await fleet.run(15)
    yield fleet
    leader.close()


@pytest.mark.parametrize("what", BAD)
async def test_bad_definition_and_its_reversal_cordon_no_node(fleet: Fleet, what: str) -> None:
    fleet.change = BAD[what]
    assert not await fleet.run(fleet.random.randint(4, 12))
    fleet.change = {}
    assert not await fleet.run(15)


async def test_outage_of_all_nodes_and_its_repair_cordon_no_node(fleet: Fleet) -> None:
    """Nothing in the jobs changes, as when a shared folder is gone."""
    fleet.failing = set(SLOTS)
    assert not await fleet.run(fleet.random.randint(8, 14))
    fleet.failing = set()
    assert not await fleet.run(15)


@pytest.mark.parametrize("after_outage", [False, True])
async def test_broken_node_is_cordoned(fleet: Fleet, after_outage: bool) -> None:
    if after_outage:
        fleet.failing = set(SLOTS)
        assert not await fleet.run(8)
    fleet.failing = {"n1"}
    assert await fleet.run(40) == {"n1"}


async def test_broken_node_is_cordoned_although_a_job_outlasts_its_model_and_others_have_failed(fleet: Fleet) -> None:
    fleet.has_new_models, fleet.steps_per_job = True, (14, 18)
    fleet.crash("n2")
    await fleet.run(1)
    fleet.crash("n1")
    assert await fleet.run(60) == {"n1"}


async def test_broken_node_is_cordoned_before_any_long_job_completes(fleet: Fleet) -> None:
    fleet.crash("n1")
    await fleet.run(1)
    fleet.steps_per_job = (1_000, 1_000)
    assert await fleet.run(40) == {"n1"}
