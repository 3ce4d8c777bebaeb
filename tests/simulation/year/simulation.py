"""One run: months of faults without an operator, under checks that run throughout."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple
from unittest.mock import patch

from config.settings import HealthSettings, Settings
from coordination.errors import Refused
from coordination.events import EventBus
from coordination.leader.monitoring import queue_stats
from coordination.leader.space import file_expiry
from coordination.queue import pending_lanes
from coordination.reads.history.response import History
from coordination.space.amounts import Space
from tests.simulation.learning.journal import Journal
from tests.simulation.learning.leaders import Leaders
from tests.simulation.learning.scenario import DAY, HOUR, MINUTE, Scenario
from tests.simulation.learning.simulation import adapted_product
from tests.simulation.learning.world import World
from tests.simulation.year import fleet, growth, history
from tests.simulation.year.deploys import Deploys
from tests.simulation.year.disks import Disks
from tests.simulation.year.faults import START, Faults
from tests.simulation.year.growth import Sizes
from tests.simulation.year.hoarder import hoard
from tests.simulation.year.nodes import NAME, Followers, Node
from tests.simulation.year.progress import Progress
from tests.simulation.year.results import Results

TICK_SECONDS, LEASE_SECONDS = 30 * MINUTE, 75 * MINUTE
HEALTH = HealthSettings(idle_seconds=6 * HOUR)  # its default suits shorter jobs
MEMORY_DAYS = 7
FAILURE, LEADER_LOSS = 0.02, 0.005  # probabilities, as in the learning simulation's `Scenario`


class Plan(NamedTuple):
    seed: int = 0
    months: int = 12
    month_days: float = 30.5
    has_hoarder: bool = True
    capacity: Space = fleet.LARGE_DISK  # of each disk
    faults: tuple[str, ...] | None = None  # those of each month; None: all


class Month(NamedTuple):
    sizes: Sizes  # the mean of its days
    seen: Counter[str]
    memory: list[Counter[str]]  # samples of `memory_by_owner`


class Simulation:
    def __init__(self, plan: Plan, story: list[str] | None = None, on_month: Callable[[Month], None] = lambda _: None):
        self._plan, self._on_month = plan, on_month
        scenario = Scenario(plan.seed, 0, fleet.MACHINES, fleet.GPUS, 0, 0, LEADER_LOSS, FAILURE)
        timing = {"tick_seconds": TICK_SECONDS, "heartbeat_seconds": TICK_SECONDS, "lease_seconds": LEASE_SECONDS}
        self.world = world = World(scenario._replace(**timing), story)
        world.has_faults, world.loop.offset_ms = False, round(START.timestamp() * 1000)
        self.disks = Disks(plan.seed, world.loop)
        self.progress = Progress(world, fleet.DECLARED)
        self.months: list[Month] = []
        self._results = Results(world, self.disks)
        self._history_check = history.HistoryCheck()
        self.history: History | None = None  # the response for a year, as of the last month
        self.history_bytes = 0
        self._samples: list[Sizes] = []  # of this month
        self._memory: list[Counter[str]] = []

    def run(self) -> list[Month]:
        """Raises Violation."""
        with (
            _scaled_limits(),
            TemporaryDirectory() as folder,
            closing(Journal(self.world, Path(folder), has_replica=False)) as self.journal,
            adapted_product(self._plan.seed),
        ):
            self.world.run(self._main(Settings(node_id=NAME, host="localhost", data_dir=folder, health=HEALTH)))
        return self.months

    async def _main(self, settings: Settings) -> None:
        world, plan, journal = self.world, self._plan, self.journal
        self.leaders = leaders = Leaders(world, journal, partial(Node, self.disks, settings, Followers()))
        deploys = Deploys(leaders, self.disks, self.progress)
        faults = Faults(world, journal, leaders, self.disks, deploys, self.progress, self._results, plan.capacity)
        journal.observers += [self.progress.on_entry, self._results.on_entry, self._history_check.on_entry]
        for _ in range(fleet.MACHINES):
            faults.add_machine()
        for part in (leaders.run(), self._watch(), self._measure(), faults.miss_the_repeated_hour()):
            world.spawn(part)
        await deploys.apply()
        if plan.has_hoarder:
            world.spawn(hoard(world, leaders))
        for month in range(plan.months):
            # A new leader would hide what grows in memory, so the last one serves for half of the run.
            faults.changes_leaders = month < plan.months / 2
            await self._run_month(faults)
        if plan.months > 2:
            growth.compare_memory(self.months[1].memory, self.months[-1].memory)
            growth.compare(self.months[1].sizes, self.months[-1].sizes)

    async def _run_month(self, faults: Faults) -> None:
        """Every month has the same faults in another order, so that the months are comparable."""
        world, seen_before, month_seconds = self.world, self.world.seen.copy(), self._plan.month_days * DAY
        self._samples, self._memory = [], []
        chosen = [(name, fault) for name, fault in faults.all().items() if name in (self._plan.faults or [name])]
        calm_seconds = (month_seconds - sum(fault.seconds for _, fault in chosen)) / len(chosen)
        world.rng.shuffle(chosen)
        for name, fault in chosen:
            await asyncio.sleep(calm_seconds / 2)
            world.note(name)
            await fault.run(fault.seconds)
            await asyncio.sleep(calm_seconds / 2)
        reader, now_ms = self.journal.reader, world.loop.now_ms()
        self._history_check.check(reader, now_ms)
        growth.check_small_tables(reader, now_ms)
        self.history, self.history_bytes = history.response(reader, now_ms), history.size_bytes(reader)
        self.months.append(Month(Sizes.mean(self._samples), world.seen - seen_before, self._memory))
        self._on_month(self.months[-1])

    async def _watch(self) -> None:
        while True:
            await asyncio.sleep(TICK_SECONDS)
            with suppress(Refused):
                alerts = {alert["alert"]: alert["message"] for alert in self.leaders.current().alerts.standing()}
                self.progress.on_alerts(alerts)
            self.progress.check()
            self._results.check_space()

    async def _measure(self) -> None:
        """Walking through the memory is slow, so that is done every few days."""
        for day in count():
            await asyncio.sleep(DAY)
            self._results.check_files(self.journal.reader)
            with suppress(Refused):
                if not self._memory or day % MEMORY_DAYS == 0:
                    self._memory.append(growth.memory_by_owner(self.leaders.current()))
                self._samples.append(growth.measure(self.disks, self.journal.reader, self._memory[-1]))


@contextmanager
def _scaled_limits() -> Iterator[None]:
    """The machines report rarely here, and so few jobs would take months to fill buffers of their real size."""
    with (
        patch.object(file_expiry, "REPORT_SECONDS", 3 * TICK_SECONDS),
        # While a user is held, the survey of all results would otherwise take a third of the time.
        patch.multiple(file_expiry, URGENT_PAUSE_MS_PER_JOB=20_000, HOUR_MS=4 * HOUR * 1000),
        patch.object(queue_stats, "MINUTES", 60),
        patch.object(EventBus, "OTHERS", 20),
        patch.object(pending_lanes, "REMEMBERED_LANES", 32),
    ):
        yield
