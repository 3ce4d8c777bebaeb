"""Incremental rounds never leave a job pending that fits a waiting worker and its quota by the rules of `brute_force`.

This covers the way from a submission to the planner: changed lanes, rounds for a few lanes, and the short path of a
lone job. The leader never ticks here, so neither a periodic round nor the safety net can hide a missed update.
"""

from __future__ import annotations

import asyncio
import random
from dataclasses import replace
from pathlib import Path
from typing import Any

from coordination.jobs.features import CURRENT
from coordination.jobs.requirements import Requires
from coordination.queue import commands as c
from coordination.scheduling.fit import Offer, PlannedNode, take, with_defaults
from coordination.scheduling.planner import PlanPolicy
from tests.support.seeds import seeds
from tests.unit.coordination.leader.placing.test_rounds import Workers
from tests.unit.coordination.leader.test_new_leader import leading
from tests.unit.coordination.scheduling import brute_force
from tests.unit.coordination.scheduling.brute_force import NAMES, random_offer, random_requires

STEPS = 100
PLACES = 4
LOOP_TURNS = 30  # event loop iterations per step; fixed, because the journal responds synchronously


class Cluster(Workers):
    """Workers that claim again after every change, as real ones do."""

    def __init__(self, path: str, seed: int) -> None:
        super().__init__(path)
        self.dispatcher.placement._policy = PlanPolicy(reservations=0, preempt_gap=101)  # no capacity is held back
        self.dice = random.Random(seed)
        offers = [random_offer(self.dice, name) for name in NAMES]
        # The brute force does not model which workers are nodes, and of which release.
        self.offers = {offer.node: replace(offer, features=offer.features | CURRENT) for offer in offers}
        self.shapes = [random_requires(self.dice, sorted(Requires.model_fields)) for _ in range(12)]
        self.pending: dict[str, dict[str, Any]] = {}
        self.running: dict[str, dict[str, dict[str, Any]]] = {name: {} for name in NAMES}
        self.claims: dict[str, asyncio.Task[Any]] = {}
        self.cordoned: set[str] = set()
        self.users: dict[str, str] = {}  # by job
        self.quotas: dict[str, dict[str, Any]] = {}
        self.has_quotas, self.quota_changes = bool(seed % 2), 0

    def free(self, name: str) -> Offer:
        free = self.offers[name]
        for job in self.running[name].values():
            free = take(free, with_defaults(job["requires"]), job["gpus"])
        return free

    def fits(self, requires: dict[str, Any], name: str) -> bool:
        node = PlannedNode.of(self.free(name), self.offers[name])
        node.tags = {job["requires"].get("anti_affinity"): 1 for job in self.running[name].values()}
        has_place = name not in self.cordoned and len(self.running[name]) < PLACES
        return has_place and brute_force.fitting(with_defaults(requires), node) is not None

    def is_within_quota(self, id: str) -> bool:
        user = self.users[id]
        running = [
            with_defaults(job["requires"])
            for jobs in self.running.values()
            for job in jobs.values()
            if self.users[job["id"]] == user
        ]
        return brute_force.is_within_quota(self.quotas, user, with_defaults(self.pending[id]), running)

    async def step(self) -> None:
        dice, name = self.dice, self.dice.choice(NAMES)
        event = dice.choices(["submit", "finish", "cancel", "cordon", "quota"], [4, 6, 3, 1, self.has_quotas])[0]
        if event == "submit":
            shapes = dice.choices(self.shapes, k=dice.choice([1, 1, 3]))
            bodies = [{"command": ["true"], "requires": shape, "group": dice.choice("ab")} for shape in shapes]
            user = dice.choice(["ann", "bob"])
            answer = await self.dispatcher.submitter.submit(bodies, batch=True, key="", digest="", user=user)
            self.users.update(dict.fromkeys(answer["ids"], user))
            self.pending.update(zip(answer["ids"], shapes, strict=True))
        elif event == "finish" and self.running[name]:
            job = self.running[name].pop(next(iter(self.running[name])))
            done = c.AttemptDone(job["id"], job["attempt"], name, True, None, None, 0, True, 0, "exit")
            await self.dispatcher.results.finish((done,))
            self.claims.pop(name).cancel()
        elif event == "cancel":
            for job_id in list(self.pending)[:3]:
                await self.dispatcher.operator.cancel([job_id], "test", key="")
                del self.pending[job_id]
        elif event == "cordon":
            self.cordoned ^= {name}
            await self.dispatcher.maintenance.mark(name, cordoned=name in self.cordoned, reason="test")
        elif event == "quota":
            self.quotas = {**self.quotas, dice.choice(["ann", "*"]): brute_force.random_quota(dice)}
            self.quota_changes += 1
            self.dispatcher.placement.set_quotas(self.quota_changes, self.quotas)

    async def settle(self) -> None:
        """Returns when every worker waits and has received all of its jobs."""
        while True:
            for _ in range(LOOP_TURNS):
                await asyncio.sleep(0)
            idle = [name for name in NAMES if name not in self.claims or self.claims[name].done()]
            if not idle:
                return
            for name in idle:
                for job in self.claims.pop(name).result()[0] if name in self.claims else ():
                    assert self.is_within_quota(job["id"])
                    assert self.fits(self.pending.pop(job["id"]), name)
                    self.running[name][job["id"]] = job
                places = PLACES - len(self.running[name])
                self.claims[name] = self.claim(self.free(name), places=places, total=self.offers[name], wait=3_600)


@seeds(4, in_campaign=4)
async def test_no_pending_job_fits_a_waiting_worker(seed: int, tmp_path: Path) -> None:
    async with leading(Cluster(str(tmp_path / "state.db"), seed)) as cluster:
        await cluster.settle()
        for _ in range(STEPS):
            await cluster.step()
            await cluster.settle()
            allowed = [shape for id, shape in cluster.pending.items() if cluster.is_within_quota(id)]
            missed = [(shape, name) for shape in allowed for name in NAMES if cluster.fits(shape, name)]
            assert not missed
        for claim in cluster.claims.values():
            claim.cancel()
        await asyncio.gather(*cluster.claims.values(), return_exceptions=True)
