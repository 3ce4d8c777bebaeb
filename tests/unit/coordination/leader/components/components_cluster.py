"""The real dispatcher and queue, with simulated workers that run jobs with components in simulated time."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Any

from coordination.jobs.features import CURRENT
from coordination.jobs.states import FINISHED
from coordination.leader.attempts.heartbeats import Beat
from coordination.leader.term.leases import ActivityReport, Exit
from coordination.leader.term.rounds import WorkerCapacity
from coordination.queue import commands as c
from coordination.scheduling.fit import GpuOffer, Offer, take, with_defaults
from tests.unit.coordination.leader.harness import LeaderWithWorkers

SLOTS = 16


@dataclass
class Attempt:
    job: dict[str, Any]
    started_ms: int | None = None
    worked_seconds: float = 0
    killed_in: float | None = None  # the rest of its grace period


@dataclass
class Worker:
    total: Offer
    attempts: dict[tuple[str, int], Attempt] = field(default_factory=dict)
    is_up: bool = True
    has_restarted: bool = False
    storing: tuple[str, ...] = ()  # jobs whose first attempt has exited

    def capacity(self) -> WorkerCapacity:
        free = self.total
        for attempt in self.attempts.values():
            free = take(free, with_defaults(attempt.job["requires"]), attempt.job["gpus"])
        return WorkerCapacity(
            free, self.total, SLOTS - len(self.attempts), exits=tuple(Exit(id, 1) for id in self.storing)
        )


def component(name: str, *, gpus: int = 0, cpus: float = 1, count: int = 0, **keys: Any) -> dict[str, Any]:
    own = {key: keys.pop(key) for key in ("ports", "needs", "follow", "reconnects") if key in keys}
    requires = {"gpus": gpus, "cpus": cpus, **keys.pop("requires", {})}
    copies = {"array": f"0-{count - 1}"} if count else {}
    return {"command": ["run"], "requires": requires, "component": {"name": name, **own}, **copies, **keys}


class Cluster(LeaderWithWorkers):
    """A job exits after it has worked for the seconds in its `env`. One with components works only while all run."""

    def __init__(self, path: str) -> None:
        super().__init__(path)
        self.workers: dict[str, Worker] = {}

    def add_node(self, name: str, *, gpus: int = 0, cpus: float = 4) -> None:
        cards = tuple(GpuOffer(uuid=f"{name}-{n}", memory_mb=16_000, memory_free_mb=16_000) for n in range(gpus))
        self.workers[name] = Worker(Offer(node=name, cpus=cpus, gpus=cards, features=CURRENT))

    async def post(self, *bodies: dict[str, Any], seconds: float = 1e9, **shared: Any) -> list[str]:
        """Submits the components of one job, or an ordinary job."""
        first, *others = ({**shared, **body} for body in bodies)
        others = [{**body, "component": {**body["component"], "of": "#0"}} for body in others]
        jobs = [{**first, "env": {"SECONDS": str(seconds)}}, *others]
        return list((await self.dispatcher.submitter.submit(jobs, batch=True, key="", digest=""))["ids"])

    def record(self, id: str) -> dict[str, Any]:
        return self.reader.job(id) or self.reader.array_row(id)

    def states(self, *ids: str) -> list[str]:
        return [self.record(id)["state"] for id in ids]

    def why(self, id: str) -> str:
        return self.dispatcher.waiting.diagnose(self.record(id)).says

    async def needed_is_down(self, leader: Any, id: str) -> str:
        """Replaces the real function, which waits in real time for reports of the nodes."""
        whole = self.reader.component_job(self.record(id)["component"]["job"])
        running = {key[0].partition(".")[0] for worker in self.workers.values() for key in worker.attempts}
        return next(
            (name for name in whole.component_of(id).field["needs"] if whole.components[name].id not in running), ""
        )

    def power_off(self, name: str) -> None:
        worker = self.workers[name]
        worker.is_up, worker.has_restarted, worker.attempts = False, True, {}

    async def change_leader(self) -> None:
        self.dispatcher.end_term()
        self.dispatcher = self.successor()
        await self.dispatcher.begin_term()

    async def exit(self, id: str, code: int, cause: str = "exit") -> None:
        """Ends every process of this job or copy."""
        for name, worker in self.workers.items():
            for key in [key for key in worker.attempts if key[0] == id]:
                await self._report(name, key, code, cause)

    async def run_for(self, seconds: float, step: float = 1) -> None:
        for _ in range(round(seconds / step)):
            await self.step(step)

    async def step(self, seconds: float) -> None:
        self.clock.advance(round(seconds * 1000))
        leader = self.dispatcher
        up = [name for name, worker in self.workers.items() if worker.is_up]
        for name in up:
            await self._work(name, seconds)
            leader.placement.update_capacity(self.workers[name].capacity())
        await leader.attempts.expire(leader.leases.lapsed(self.clock.mono))
        await asyncio.sleep(0)
        await leader.waiting.wake_due()
        await leader.placement.tick()
        for name, (jobs, notices) in zip(
            up, await asyncio.gather(*(leader.placement.claim(name, wait_seconds=0) for name in up)), strict=True
        ):
            attempts = self.workers[name].attempts
            attempts |= {(job["id"], job["attempt"]): Attempt(job) for job in jobs}
            for notice in notices:
                if notice.reason == "cancelled":
                    self._stop(name, notice[:2])
                elif notice[:2] in attempts:
                    await self._report(name, notice[:2], -15, notice.reason)

    async def _work(self, name: str, seconds: float) -> None:
        worker = self.workers[name]
        for key, attempt in list(worker.attempts.items()):
            part = attempt.job.get("component")
            whole = self.reader.component_job(part["job"]) if part else None
            if attempt.killed_in is not None:
                attempt.killed_in -= seconds
                if attempt.killed_in <= 0:
                    await self._report(name, key, -15, "exit")
            elif attempt.started_ms is None:
                if whole is None or self._may_start(whole, key[0]):
                    attempt.started_ms = self.clock.now
            elif whole is None or all(self._runs(whole, other) for other in whole.components):
                attempt.worked_seconds += seconds
                if attempt.worked_seconds >= float(attempt.job["env"].get("SECONDS", "inf")):
                    await self._report(name, key, 0, "exit")
        beats = [Beat(ActivityReport(*key, busy=True), attempt.started_ms) for key, attempt in worker.attempts.items()]
        first, worker.has_restarted = worker.has_restarted, False
        stale, cancelled = await self.dispatcher.heartbeats.receive(name, beats, first=first, whole=True)
        for key in (*stale, *cancelled):
            self._stop(name, key)

    def _may_start(self, whole: Any, id: str) -> bool:
        own = whole.component_of(id)
        is_outdated = any(whole.is_outdated(copy) for copy in own.copies if copy.id == id)
        return whole.is_placed and not is_outdated and all(self._runs(whole, need) for need in own.field["needs"])

    def _runs(self, whole: Any, name: str) -> bool:
        part = whole.components[name]
        running = {(copy.id, copy.attempt) for copy in part.copies if copy.state == "running"}
        return part.is_finished or any(running & worker.attempts.keys() for worker in self.workers.values())

    def _stop(self, name: str, key: tuple[str, int]) -> None:
        attempt = self.workers[name].attempts.get(tuple(key))
        if attempt is not None and attempt.killed_in is None:
            attempt.killed_in = 3 if attempt.started_ms else 0

    async def _report(self, name: str, key: tuple[str, int], code: int, cause: str) -> None:
        attempt = self.workers[name].attempts.pop(tuple(key))
        error = f"exit code {code}: boom" if code else None
        done = c.AttemptDone(*key, name, not code, None, error, code, True, attempt.started_ms or 0, cause)
        await self.dispatcher.results.finish((done,))

    def survivors(self, id: str) -> list[str]:
        """The unfinished copies of a job that has ended."""
        whole = self.reader.component_job(id)
        copies = [copy for part in whole.components.values() for copy in part.copies]
        return (
            [copy.id for copy in copies if copy.state not in FINISHED] if self.record(id)["state"] in FINISHED else []
        )
