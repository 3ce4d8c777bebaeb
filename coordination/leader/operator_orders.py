"""What operators order about many jobs or workers at once: cancel, release, retry, clear, purge, forget.

Each order becomes entries of the journal. An order that concerns many jobs is cut into several entries, because all
reads and other writes wait while the apply thread deals with one. What an order does to a single job is decided by
`state_machine`; which values are valid, by `coordination.operations`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Protocol, TypeVar

from coordination.leader.batches import entry_slices
from coordination.leader.file_holders import FileHolders
from coordination.leader.file_reports import lost_for_retry
from coordination.leader.leases import LeaseTable
from coordination.leader.node_maintenance import NodeMaintenance
from coordination.leader.rounds import PlacementRounds
from coordination.queue import commands as c
from coordination.queue.keys import AGE_MS
from coordination.queue.state_machine import QueueState
from coordination.reads.reader import QueueReader

T = TypeVar("T")

CLEAR_SLICE = 2_000
RETRY_SLICE = 500


class OrderedQueue(Protocol):
    """What the orders need of the dispatcher."""

    files: FileHolders
    leases: LeaseTable  # another one each term, as `rounds`
    rounds: PlacementRounds
    maintenance: NodeMaintenance
    level: Callable[[], int]  # of entries that every voter reads

    def now_ms(self) -> int: ...
    def mono_ms(self) -> int: ...
    def last_heard_at(self, worker: str) -> int: ...
    async def propose(self, command: c.Command) -> Any: ...
    async def ask(self, question: Callable[[QueueReader], T]) -> T: ...
    async def wake_due(self) -> int: ...


class OperatorOrders:
    """See the module's docstring. `forgetting` is held while finished jobs are deleted: a large batch that is being
    submitted holds it too, so that no job it names is deleted meanwhile."""

    def __init__(self, dispatcher: OrderedQueue, state: QueueState, forgetting: asyncio.Lock) -> None:
        self._dispatcher, self._state, self._forgetting = dispatcher, state, forgetting

    async def release(self, ids: list[str], reason: str, *, key: str) -> list[str]:
        """Ends the attempts in progress of these jobs without spending them; the jobs are pending again."""
        command = c.Release(self._dispatcher.now_ms(), tuple(ids), reason, key)
        released: list[str] = await self._dispatcher.propose(command)
        return released

    async def release_in_progress(self, ids: list[str], reason: str) -> list[str]:
        """Releases those of the jobs that are in progress; the others have moved on and are passed over."""
        released = []
        for some in entry_slices(tuple(ids)):
            # An earlier build refuses a single id that is invalid, and skips those of a longer list.
            listed = some if self._dispatcher.level() >= c.LATER["Release"]["skip_invalid"] else (*some, some[0])
            command = c.Release(self._dispatcher.now_ms(), listed, reason, skip_invalid=True)
            released += await self._dispatcher.propose(command)
        return released

    async def cancel(self, ids: list[str], reason: str, *, key: str) -> list[str]:
        command = c.Cancel(self._dispatcher.now_ms(), tuple(ids), reason, key)
        cancelled: list[str] = await self._dispatcher.propose(command)
        if self._state.is_behind:
            # An array's members are cancelled in slices. The leader's maintenance would get to them a little later.
            await self._dispatcher.wake_due()
        return cancelled

    async def retry(self, job_id: str, *, key: str) -> None:
        """A completed job is accepted only if its outputs are lost."""
        lost, rerun = await lost_for_retry(self._dispatcher, job_id)
        command = c.Retry(self._dispatcher.now_ms(), job_id, key, lost=lost, rerun=rerun)
        await self._dispatcher.propose(command)

    async def retry_failed(
        self,
        *,
        kind: str | None,
        group: str | None,
        array: str | None,
        max_age_ms: int,
        limit: int,
        error: str | None = None,
    ) -> int:
        """Retries failed jobs by the thousand, the newest first: those that failed before now and within `max_age_ms`.
        Returns how many; what cannot be retried (a broken dependency, a unique key that is held) is passed over."""
        now = self._dispatcher.now_ms()
        since, total = max(now - max_age_ms, 0), 0
        cursor: tuple[int, int] | None = (now, 1 << 62)
        while cursor is not None and total < limit:
            until = cursor

            def read(reader: QueueReader, until: tuple[int, int] = until) -> Any:
                return reader.failed(
                    kind=kind, group=group, array=array, since_ms=since, until=until, limit=RETRY_SLICE, error=error
                )

            ids, cursor = await self._dispatcher.ask(read)
            if ids:
                command = c.RetryMany(self._dispatcher.now_ms(), tuple(ids[: limit - total]))
                total += len(await self._dispatcher.propose(command))
        return total

    async def clear(self, *, include_running: bool) -> int:
        """Cancels what has not started (and, if asked, what has); jobs submitted meanwhile are spared."""
        upto = await self._dispatcher.ask(lambda reader: reader.last_seq())
        total = 0
        while True:
            command = c.Clear(self._dispatcher.now_ms(), upto, include_running, CLEAR_SLICE)
            n: int = await self._dispatcher.propose(command)
            total += n
            if n == 0:
                return total

    async def purge(self, states: tuple[str, ...], *, older_than_ms: int, keep: int = -1) -> int:
        """Deletes finished jobs of these states that ended longer ago, and the oldest beyond `keep` (-1: no limit)."""
        before = self._dispatcher.now_ms() - older_than_ms
        total = 0
        while True:
            now = self._dispatcher.now_ms()
            async with self._forgetting:
                command = c.Prune(now, states, before, keep, CLEAR_SLICE, now - AGE_MS)
                n: int = await self._dispatcher.propose(command)
            total += n
            if n < CLEAR_SLICE:
                return total

    async def clear_inactive_workers(self, threshold_ms: int) -> int:
        """Drops workers not heard of for `threshold_ms`; what they hold goes back to pending, unspent."""
        dispatcher = self._dispatcher
        now, now_ms = dispatcher.mono_ms(), dispatcher.now_ms()
        records = await dispatcher.ask(lambda reader: reader.workers())
        known = (
            {record.worker for record in records} | set(dispatcher.leases.seen_at) | set(dispatcher.rounds.capacities)
        )
        # Workers that this term has not heard of count from its beginning: just after a restart nobody has been heard
        # of, and taking their jobs away would run each of them twice.
        inactive = sorted(worker for worker in known if now - dispatcher.last_heard_at(worker) >= threshold_ms)
        if not inactive:
            return 0
        await dispatcher.propose(
            c.ForgetWorkers(now_ms, tuple(inactive), f"worker silent for {threshold_ms // 1000} s")
        )
        for worker in inactive:
            dispatcher.leases.forget(worker)
            dispatcher.rounds.forget(worker)
        return len(inactive)

    async def forget_machines(self, threshold_ms: int) -> None:
        """Drops the notices of machines that have not come back for `threshold_ms`: spot instances come with a new name
        each time."""
        now, now_ms = self._dispatcher.mono_ms(), self._dispatcher.now_ms()
        for mark in self._dispatcher.maintenance.leaving():
            silent = now - self._dispatcher.last_heard_at(mark.node)
            if min(silent, now_ms - mark.since_ms) >= threshold_ms:
                await self._dispatcher.maintenance.is_back(mark.node)


__all__ = ["OperatorOrders", "OrderedQueue"]
