"""Has the nodes probe the running services, and keeps each result in the service's lease. Then takes the next step of
each change to a new model. Runs on the leader."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from coordination.jobs.values.services import Readiness
from coordination.leader.auto_submit.service_updates import ServiceUpdates
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.term.leases import Lease
from p2p.loops.base import Loop
from p2p.system.tasks import cancel_all, run_periodically

NOT_READY_SECONDS, READY_SECONDS = 1.0, 5.0  # between the probes of one service


class ServiceProbesLoop(Loop):
    """Each service has a task of its own, so that an unreachable node delays no other probe."""

    name = "ServiceProbesLoop"

    def __init__(self, dispatcher: Dispatcher, probe: Callable[[Lease], Awaitable[Readiness]]) -> None:
        super().__init__(NOT_READY_SECONDS)
        self._dispatcher, self._probe = dispatcher, probe
        self._tasks: dict[int, asyncio.Task[None]] = {}  # by the identity of the lease, which the task keeps alive
        self._updates = ServiceUpdates(dispatcher)

    async def clean_up(self) -> None:
        self._updates = ServiceUpdates(self._dispatcher)
        tasks, self._tasks = self._tasks, {}
        await cancel_all(list(tasks.values()))

    async def turn(self) -> None:
        running = {id(lease): lease for lease in self._dispatcher.leases.services() if lease.started_ms is not None}
        for task in self._tasks.values():
            if task.done():
                task.result()  # raises what stopped it
        await cancel_all([self._tasks.pop(key) for key in self._tasks.keys() - running.keys()])
        for key in running.keys() - self._tasks.keys():
            self._tasks[key] = asyncio.create_task(self._watch(running[key]))
        if self._dispatcher.leads:
            await self._updates.turn()

    async def _watch(self, lease: Lease) -> None:
        async def probe() -> None:
            now = self._dispatcher.mono_ms()
            if lease.readiness_now().port is None or now - lease.probed_at >= READY_SECONDS * 1000:
                lease.readiness, lease.probed_at = await self._probe(lease), now
                self.stats["probes"] += 1

        await run_periodically(probe, NOT_READY_SECONDS)
