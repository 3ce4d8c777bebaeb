"""A leader with simulated workers, for tests of node handling."""

from __future__ import annotations

import asyncio
from typing import Any

from coordination.jobs.kinds import Kinds
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.term.leases import StopNotice
from coordination.leader.term.rounds import WorkerCapacity
from coordination.queue import commands as c
from coordination.scheduling.fit import Offer
from tests.unit.coordination.drive import new_job
from tests.unit.coordination.leader.test_new_leader import LEASE, LocalLeader


class LeaderWithWorkers(LocalLeader):
    """Numbers jobs in submission order."""

    def __init__(self, path: str) -> None:
        super().__init__(path)
        self.seqs: dict[str, int] = {}
        self.attempts: dict[str, int] = {}
        self.healthy = ""  # a node that completes a job with the default command after each failure

    def successor(self, **more: Any) -> Dispatcher:
        """Return the dispatcher of another node, on the same queue."""
        return Dispatcher(
            journal=self,
            state=self.state,
            read=self.read,
            kinds=Kinds({}, {}),
            clock=self.clock,
            bus=self.bus,
            lease_ms=LEASE,
            **more,
        )

    def close(self) -> None:
        self.dispatcher.end_term()
        self.reader.close()
        self.state.close()

    def add_workers(self, *workers: str, cpus: float = 4) -> None:
        """Register these workers with free capacity."""
        for worker in workers:
            offer = Offer(node=worker, cpus=cpus)
            self.dispatcher.placement.update_capacity(WorkerCapacity(offer, offer, 8))

    def submit(self, *jobs: str, **changes: Any) -> None:
        """Submit the jobs as one batch, with a timestamp that no other batch has."""
        made = tuple(new_job(job, **{"max_attempts": 20, **changes}) for job in jobs)
        self.apply(c.Submit(self.clock.now + len(self.seqs), made, "", ""))
        for job in jobs:
            self.seqs[job] = len(self.seqs) + 1

    def submit_array(self, id: str, size: int, **changes: Any) -> list[str]:
        """Submit an array and return the ids of its members."""
        self.submit(id, array=f"1-{size}", **changes)
        members = [f"{id}.{n}" for n in range(1, size + 1)]
        self.seqs.update((member, self.seqs[id] + n) for n, member in enumerate(members, 1))
        return members

    def give(self, job: str, *workers: str) -> None:
        """Claim the job's next attempt for a worker, or as a gang for several."""
        if job not in self.seqs:
            self.submit(job)
        if len(workers) > 1:
            self.apply(c.ClaimGang(self.clock.now, self.seqs[job], tuple(c.Place(worker, None) for worker in workers)))
        else:
            self.apply(c.Claim(self.clock.now, workers[0], (c.Pick(self.seqs[job], None),)))
        self.attempts[job] = self.attempts.get(job, 0) + 1

    def end(self, job: str, worker: str, *, ok: bool, cause: str = "exit") -> None:
        """Finish the job's current attempt."""
        code = 0 if ok else 1
        done = c.AttemptDone(job, self.attempts[job], worker, ok, None, None if ok else "boom", code, True, 0, cause)
        assert self.apply(c.Finish(self.clock.now, (done,))) == [None]
        if self.healthy and not ok:
            self.give(other := f"healthy{len(self.seqs)}", self.healthy)
            self.end(other, self.healthy, ok=True)

    async def run(self, worker: str, *jobs: str, ok: bool, cause: str = "exit") -> None:
        """Run one attempt of each job on the worker with the given outcome, then tick the leader."""
        for job in jobs:
            self.give(job, worker)
            self.end(job, worker, ok=ok, cause=cause)
        await self.turn()

    async def turn(self, ms: int = 0) -> None:
        """Advance the clock, deliver pending events and run the leader's periodic work."""
        self.clock.advance(ms)
        await asyncio.sleep(0)
        await self.dispatcher.placement.tick()

    def notices(self, worker: str) -> list[StopNotice]:
        return self.dispatcher.leases.take_notices(worker, self.clock.mono)

    def reason(self, node: str) -> str | None:
        mark = self.dispatcher.maintenance.marks.get(node)
        return mark.reason if mark is not None else None
