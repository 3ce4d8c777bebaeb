"""Three nodes with the real parts of a leader, and the elections between them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

from config.settings import QueueSettings
from coordination.errors import Refused
from coordination.jobs.kinds import Kinds
from coordination.jobs.values.services import NO_PORT, Readiness
from coordination.leader.auto_submit.schedules import Scheduler
from coordination.leader.auto_submit.service_updates import ServiceUpdates
from coordination.leader.definitions.applying import DefinitionApplier
from coordination.leader.dispatcher import Dispatcher
from coordination.unified_queue_populator import Populator
from p2p.cluster.transient import TRANSIENT_ERRORS
from p2p.loops.base import Loop
from p2p.loops.job_reaper import JobReaperConfig, JobReaperLoop
from p2p.loops.queue_maintenance import QueueMaintenanceLoop
from p2p.loops.queue_populator import QueuePopulatorLoop
from p2p.loops.scheduler import SchedulerLoop
from p2p.system.tasks import wait_for_event
from tests.simulation.learning.journal import Access, Journal
from tests.simulation.learning.world import World

VOTERS = 3


class ServiceLoop(Loop):
    """Stands for `ServiceProbesLoop`, whose probes each second would dominate a run. No service listens."""

    name = "ServiceLoop"

    def __init__(self, dispatcher: Dispatcher, interval_seconds: float) -> None:
        super().__init__(interval_seconds)
        self._dispatcher, self._term, self._updates = dispatcher, 0, ServiceUpdates(dispatcher)

    async def turn(self) -> None:
        if self._term != self._dispatcher.terms_begun:
            self._term, self._updates = self._dispatcher.terms_begun, ServiceUpdates(self._dispatcher)
        for lease in self._dispatcher.leases.services():
            if lease.started_ms is not None:
                lease.readiness = Readiness(problem=NO_PORT)
        await self._updates.turn()


class Node:
    """Keeps its memory between its terms, unless it crashes."""

    def __init__(self, world: World, journal: Journal) -> None:
        self._world, scenario = world, world.scenario
        self.access = access = Access(world, journal)
        self.dispatcher = dispatcher = Dispatcher(
            journal=access,
            state=journal.state,
            read=access.read,
            kinds=Kinds({}, {}),
            clock=world.loop,
            bus=journal.bus,
            lease_ms=scenario.lease_seconds * 1000,
            suspect_ms=scenario.lease_seconds * 1000 // 2,
        )
        dispatcher.submitter.validator.run = access.validate
        self.scheduler, self.populator = Scheduler(dispatcher), Populator(dispatcher)
        self.applier = DefinitionApplier(dispatcher, self.scheduler, self.populator)
        self._leads = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []
        self.loops: list[Loop] = []
        self.start(
            SchedulerLoop(self.scheduler),
            QueuePopulatorLoop(self.populator, scenario.tick_seconds),
            QueueMaintenanceLoop(dispatcher, QueueSettings()),
            JobReaperLoop(dispatcher, JobReaperConfig(interval_seconds=scenario.tick_seconds)),
        )
        if scenario.has_services:
            self.start(ServiceLoop(dispatcher, scenario.tick_seconds))

    def start(self, *loops: Loop) -> None:
        self.loops += loops
        self._tasks += [self._world.spawn(self._run(loop)) for loop in loops]

    async def _run(self, loop: Loop) -> None:
        """Like `Loop.run`, with the interval of the simulation."""
        while True:
            await self._leads.wait()
            with suppress(*TRANSIENT_ERRORS):
                await loop.turn()
            await wait_for_event(loop._poke, self._world.scenario.tick_seconds)
            loop._poke.clear()

    async def lead(self) -> None:
        await self.dispatcher.begin_term()
        self._leads.set()

    def step_down(self) -> None:
        """Iterations that are under way continue."""
        self._leads.clear()
        self.dispatcher.end_term()

    def crash(self) -> None:
        for task in self._tasks:
            task.cancel()


class Leaders:
    def __init__(self, world: World, journal: Journal, new_node: Callable[[World, Journal], Node] = Node) -> None:
        self._world, self._journal, self._new_node = world, journal, new_node
        self._nodes = [new_node(world, journal) for _ in range(VOTERS)]
        self._leader: Node | None = None
        self.no_majority_until = 0.0  # delays the next election

    def current(self) -> Node:
        """Raises Refused (503) during an election."""
        if self._leader is None:
            raise Refused(503, "there is no leader")
        return self._leader

    async def run(self) -> None:
        world, journal = self._world, self._journal
        while True:
            number = world.rng.randrange(VOTERS)
            node = self._nodes[number]
            journal.elect(node.access)
            await node.lead()
            self._leader, world.disturbed_at = node, world.now
            await journal.is_lost.wait()
            self._leader, world.disturbed_at = None, world.now
            if world.rng.random() < 0.5:
                world.note("leader crashed")
                node.crash()
                self._nodes[number] = self._new_node(world, journal)
            else:
                world.note("leader deposed")
                await world.pause(1)  # until it notices
            node.step_down()
            journal.settle_lost_term()
            await asyncio.sleep(max(world.rng.choice([0.5, 5, 60]), self.no_majority_until - world.now))
