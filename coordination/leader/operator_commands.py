"""Operators' commands for many jobs or workers: cancel, release, retry, clear, purge and forget.

A command that affects many jobs is split into several journal entries, because reads and writes wait while the apply
thread processes one. `state_machine` defines the effect on each job, and `coordination.operations` validates the input.
"""

from __future__ import annotations

from functools import partial

from coordination.access.callers import CALLER, Role
from coordination.jobs.features import NODE
from coordination.jobs.states import IN_PROGRESS, NOT_STARTED
from coordination.leader.core import LeaderCore
from coordination.leader.files.reports import lost_for_retry
from coordination.leader.node_maintenance import NodeMaintenance
from coordination.leader.placing.waiting_jobs import WaitingJobs
from coordination.leader.proposals import entry_slices
from coordination.queue import commands as c
from coordination.queue.keys import AGE_MS
from coordination.reads.cancelled_steps import CancelledStep
from coordination.reads.reader import QueueReader

CLEAR_SLICE = 2_000
RETRY_SLICE = 500


class OperatorCommands:
    def __init__(self, leader: LeaderCore, maintenance: NodeMaintenance, waiting: WaitingJobs) -> None:
        self._leader, self._maintenance, self._waiting = leader, maintenance, waiting

    async def release(self, ids: list[str], reason: str, *, key: str) -> list[str]:
        """Returns these jobs to pending without using up an attempt."""
        for id in ids:
            for lease in self._leader.leases.members(id):
                lease.is_released_by_user = NODE in self._leader.rounds.features_of(lease.worker)
        command = c.Release(self._leader.now_ms(), tuple(ids), reason, key)
        released: list[str] = await self._leader.propose(command)
        return released

    async def cancel(self, ids: list[str], reason: str, *, key: str) -> list[str]:
        command = c.Cancel(self._leader.now_ms(), tuple(ids), reason, key)
        cancelled: list[str] = await self._leader.propose(command)
        if self._leader.state.is_behind:
            # An array's members are cancelled in slices. Do that now instead of waiting for the maintenance loop.
            await self._waiting.wake_due()
        return cancelled

    async def retry(self, job_id: str, *, key: str, completed: bool = False) -> list[str]:
        """Without `completed`, a completed job is accepted only if its outputs are lost. Returns the steps that are
        revived with it."""
        lost, lacks_outputs = await lost_for_retry(self._leader, job_id)
        command = c.Retry(self._leader.now_ms(), job_id, key, lost=lost, rerun=lacks_outputs or completed)
        await self._leader.propose(command)
        return await self._revive_after([job_id])

    async def _revive_after(self, retried: list[str]) -> list[str]:
        """Requeues the steps that were cancelled because of these jobs, and those after them. A step that has another
        broken dependency waits for the retry of that one. A member revives only their own steps."""
        leader, caller, revived = self._leader, CALLER.get(), list[str]()
        if not retried:
            return revived
        # An array is unfinished again with any of its members.
        requeued = {*retried, *(id.partition(".")[0] for id in retried)}
        after: int | None = await leader.ask(lambda reader: reader.first_number(retried))
        while after is not None:
            steps, after = await leader.ask(partial(_cancelled_steps, after))
            ids = []
            for step in steps:
                if not requeued.isdisjoint(step.needs) and (caller.role is Role.ADMIN or step.user == caller.name):
                    requeued |= {step.id, step.job}
                    ids.append(step.id)
            if ids:
                revived += await leader.propose(c.RetryMany(leader.now_ms(), tuple(ids), revives=True))
        return revived

    async def retry_failed(
        self,
        *,
        kind: str | None,
        group: str | None,
        array: str | None,
        max_age_ms: int,
        limit: int,
        error: str | None = None,
        user: str | None = None,
    ) -> tuple[int, list[str]]:
        """Retries the jobs that failed within `max_age_ms`, newest first and in slices. Returns their number, and the
        steps that are revived with them. Jobs with a broken dependency or a taken unique key are skipped."""
        now = self._leader.now_ms()
        since, retried = max(now - max_age_ms, 0), list[str]()
        cursor: tuple[int, int] | None = (now, 1 << 62)
        failed = partial(QueueReader.failed, kind=kind, group=group, array=array, error=error, user=user)
        while cursor is not None and len(retried) < limit:
            ids, cursor = await self._leader.ask(partial(failed, since_ms=since, until=cursor, limit=RETRY_SLICE))
            if ids:
                command = c.RetryMany(self._leader.now_ms(), tuple(ids[: limit - len(retried)]))
                retried += await self._leader.propose(command)
        return len(retried), await self._revive_after(retried)

    async def clear(self, *, include_running: bool, user: str | None = None) -> int:
        """Cancels all jobs that have not started, or all jobs with `include_running`. Later submissions are spared.
        `user` limits this to one user's jobs."""
        upto = await self._leader.ask(lambda reader: reader.last_seq())
        if user is not None:
            return await self._clear_user(user, upto, include_running=include_running)
        total = 0
        while True:
            command = c.Clear(self._leader.now_ms(), upto, include_running, CLEAR_SLICE, by=CALLER.get().signature)
            n: int = await self._leader.propose(command)
            total += n
            if n == 0:
                return total

    async def _clear_user(self, user: str, upto: int, *, include_running: bool) -> int:
        """Closes the user's arrays first, so that they create no members behind the scan."""
        leader = self._leader

        async def clear(numbers: list[int]) -> int:
            slices = entry_slices(tuple(numbers), CLEAR_SLICE)
            by = CALLER.get().signature
            commands = (c.Clear(leader.now_ms(), upto, include_running, CLEAR_SLICE, only, by) for only in slices)
            return sum([await leader.propose(command) for command in commands])

        total = await clear(await leader.ask(lambda reader: reader.by_owner.open_arrays(user, upto)))
        for state in (*NOT_STARTED, *(IN_PROGRESS if include_running else ())):
            after: int | None = 0
            while after is not None:
                numbers, after = await leader.ask(partial(_owned, user, state.value, after, upto))
                total += await clear(numbers)
        return total

    async def purge(self, states: tuple[str, ...], *, older_than_ms: int) -> int:
        """Deletes jobs in these states that are older than `older_than_ms`."""
        before = self._leader.now_ms() - older_than_ms
        total = 0
        while True:
            now = self._leader.now_ms()
            async with self._leader.forgetting:
                command = c.Prune(now, states, before, -1, CLEAR_SLICE, now - AGE_MS)
                n: int = await self._leader.propose(command)
            total += n
            if n < CLEAR_SLICE:
                return total

    async def clear_inactive_workers(self, threshold_ms: int) -> int:
        """Drops workers that have been silent for `threshold_ms`, and releases their jobs."""
        leader = self._leader
        now = leader.mono_ms()
        records = await leader.ask(lambda reader: reader.workers())
        known = {record.worker for record in records} | set(leader.leases.seen_at) | set(leader.rounds.capacities)
        # Silence counts from the start of the term at the earliest. Otherwise a new leader would release the jobs of
        # every worker, and they would all run twice.
        inactive = sorted(worker for worker in known if now - leader.last_heard_at(worker) >= threshold_ms)
        await self._forget_workers(inactive, f"worker silent for {threshold_ms // 1000} s")
        return len(inactive)

    async def _forget_workers(self, workers: list[str], reason: str) -> None:
        leader = self._leader
        if workers:
            await leader.propose(c.ForgetWorkers(leader.now_ms(), tuple(workers), reason))
        for worker in workers:
            leader.leases.forget(worker)
            leader.rounds.forget(worker)

    async def forget_gone(self, nodes: list[str]) -> None:
        """Drops the marks and the worker records of nodes that will not return, once they have no attempts."""
        leader = self._leader
        if not nodes:
            return
        recorded = {record.worker for record in await leader.ask(lambda reader: reader.workers())}
        nodes = [node for node in nodes if not leader.leases.by_worker.get(node)]
        known = [node for node in nodes if node in recorded or node in leader.rounds.capacities]
        await self._forget_workers(known, "its machine is gone")
        for node in nodes:
            if node in self._maintenance.marks:
                await self._maintenance.mark(node, cordoned=False, draining=False, reason="")

    async def forget_machines(self, threshold_ms: int) -> None:
        """Drops the spot notices of machines that have been gone for `threshold_ms`. A spot instance gets a new name
        each time, so they would accumulate."""
        now, now_ms = self._leader.mono_ms(), self._leader.now_ms()
        for mark in self._maintenance.leaving():
            silent = now - self._leader.last_heard_at(mark.node)
            if min(silent, now_ms - mark.since_ms) >= threshold_ms:
                await self._maintenance.is_back(mark.node)


def _cancelled_steps(after: int, reader: QueueReader) -> tuple[list[CancelledStep], int | None]:
    return reader.cancelled_steps(after)


def _owned(user: str, state: str, after: int, upto: int, reader: QueueReader) -> tuple[list[int], int | None]:
    return reader.by_owner.in_state(user, state, after, upto)
