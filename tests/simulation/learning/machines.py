"""Workers that claim jobs, send heartbeats and report results through the leader's real interfaces, and get lost."""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import suppress
from typing import Any, NamedTuple

from coordination.jobs.features import CURRENT
from coordination.leader.attempts.heartbeats import Beat
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.files.holders import FilesReport
from coordination.leader.term.leases import ActivityReport, StopNotice
from coordination.leader.term.rounds import WorkerCapacity
from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.scheduling.fit import Offer
from p2p.cluster.transient import TRANSIENT_ERRORS
from tests.simulation.learning import programs
from tests.simulation.learning.instances import Contents, Instance
from tests.simulation.learning.leaders import Leaders
from tests.simulation.learning.world import World

RETRY_SECONDS = 15
POWER_CUT = 0.25  # the share of the outages in which a machine forgets its attempts


class Attempt(NamedTuple):
    started_ms: int
    ends_at: float
    result: c.AttemptDone
    instance: Instance | None = None  # of a service, whose result is its crash


class Machine:
    def __init__(self, world: World, leaders: Leaders, name: str, contents: Contents | None = None) -> None:
        self._world, self._leaders, self.name, self._contents = world, leaders, name, contents or Contents()
        self._attempts: dict[tuple[str, int], Attempt] = {}
        self._trees: deque[str] = deque(maxlen=10)  # loops and cached steps use only trees that a node has reported
        self._back_at = 0.0
        self._is_first, self._has_lost_power = True, False

    def lose(self) -> None:
        """Its programs keep running unless the power is cut, so it may report their results much later."""
        world = self._world
        self._back_at = world.now + world.scenario.lease_seconds * world.rng.choice([0.5, 1.3, 2, 4, 10])
        self._has_lost_power = world.rng.random() < POWER_CUT
        world.note("power cut" if self._has_lost_power else "machine unreachable", self.name)

    async def run(self) -> None:
        while True:
            while self._world.now < self._back_at:
                await asyncio.sleep(max(self._back_at - self._world.now, 0.001))
            if self._has_lost_power:
                self._attempts.clear()
                self._is_first, self._has_lost_power = True, False
            with suppress(*TRANSIENT_ERRORS):
                await self._turn(self._leaders.current().dispatcher)
                continue
            await asyncio.sleep(RETRY_SECONDS)

    async def _turn(self, leader: Dispatcher) -> None:
        self._report_files(leader)
        for step in self._world.rng.sample([self._report_results, self._send_heartbeat], 2):
            await step(leader)
        for attempt in list(self._attempts.values()):
            if attempt.instance is not None:
                await attempt.instance.turn(leader)
        ends = [attempt.ends_at - self._world.now for attempt in self._attempts.values()]
        seconds = max(min([self._world.scenario.heartbeat_seconds, *ends]), 0.001)
        if (free := self._world.scenario.slots - len(self._attempts)) > 0:
            await self._claim(leader, free, seconds)
        elif any(attempt.instance for attempt in self._attempts.values()):
            await self._claim(leader, 0, seconds)  # for the notice of a preemption
        else:
            await asyncio.sleep(seconds)

    def _report_files(self, leader: Dispatcher) -> None:
        leader.files.report(FilesReport(self.name, "", 1, tuple(self._trees), whole=True))

    async def _report_results(self, leader: Dispatcher) -> None:
        ended = {key: attempt.result for key, attempt in self._attempts.items() if attempt.ends_at <= self._world.now}
        if ended:
            for key, refusal in zip(ended, await leader.results.finish(tuple(ended.values())), strict=True):
                del self._attempts[key]
                if refusal is not None:
                    self._world.note("late result rejected", *key)

    async def _send_heartbeat(self, leader: Dispatcher) -> None:
        beats = [Beat(ActivityReport(*key, busy=True), attempt.started_ms) for key, attempt in self._attempts.items()]
        stale, cancelled = await leader.heartbeats.receive(self.name, beats, first=self._is_first, whole=True)
        self._is_first = False
        for key in (*stale, *cancelled):
            self._attempts.pop(key, None)

    async def _claim(self, leader: Dispatcher, free: int, seconds: float) -> None:
        leader.placement.update_capacity(
            WorkerCapacity(self._offer(free), self._offer(self._world.scenario.slots), free)
        )
        jobs, notices = await leader.placement.claim(self.name, wait_seconds=seconds)
        for notice in notices:
            self._stop(notice)
        for job in jobs if self._world.now >= self._back_at else ():
            (self._start_service if job.get("service") else self._start)(job)

    def _stop(self, notice: StopNotice) -> None:
        attempt = self._attempts.pop((notice.job, notice.attempt), None)
        if attempt is not None and notice.reason in c.UNSPENT:
            self._world.note(notice.reason, notice.job)
            result = attempt.result._replace(ok=False, cause=notice.reason, outputs=None)
            self._attempts[notice.job, notice.attempt] = Attempt(attempt.started_ms, self._world.now, result)

    def _start_service(self, job: dict[str, Any]) -> None:
        world, key = self._world, (job["id"], job["attempt"])
        crash = c.AttemptDone(*key, self.name, False, None, "it has crashed", 1, True, world.loop.now_ms(), "exit")
        instance = Instance(world, self._contents, self.name, job)
        self._attempts[key] = Attempt(crash.started_ms, world.now + programs.lifetime_of(world), crash, instance)

    def _offer(self, slots: int) -> Offer:
        return Offer(node=self.name, cpus=slots, memory_mb=1 << 20, disk_mb=1 << 20, features=CURRENT)

    def _start(self, job: dict[str, Any]) -> None:
        world = self._world
        ok, root, ending = programs.run(world, job)
        done = c.AttemptDone(
            job["id"],
            job["attempt"],
            self.name,
            ok,
            result=ending.result,
            metrics=ending.metrics,
            error=None if ok else "it has crashed",
            exit_code=int(not ok),
            retryable=True,
            started_ms=world.loop.now_ms(),
            cause="exit",
            outputs=None if root is None else Outputs(root, 1, 1).packed(times=f"tree:{programs.root_of(world.now)}"),
        )
        if root is not None and job["kind"] in ("summary", "command"):
            self._trees.append(root)
        self._attempts[done.id, done.attempt] = Attempt(
            done.started_ms, world.now + programs.seconds_of(world, job), done
        )
