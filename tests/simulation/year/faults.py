"""The faults of a month. Each is a coroutine that also ends its fault, and says which work it excuses."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection
from datetime import UTC, datetime
from functools import partial
from itertools import count
from typing import NamedTuple

from coordination.alert_catalogue import NO_WORKER
from coordination.space.amounts import Space
from p2p.cluster.membership.config import MembershipConfig
from tests.simulation.learning.journal import Journal
from tests.simulation.learning.leaders import Leaders
from tests.simulation.learning.scenario import DAY, HOUR, MINUTE
from tests.simulation.learning.world import World
from tests.simulation.world import Violation
from tests.simulation.year.deploys import Deploys
from tests.simulation.year.disks import Disk, Disks
from tests.simulation.year.fleet import GAUNTLET, LOOPED, SCHEDULED, SELFPLAY, TRAINING, Work
from tests.simulation.year.machines import Machine
from tests.simulation.year.progress import Progress
from tests.simulation.year.results import Results

START = datetime(2026, 10, 23, 12, tzinfo=UTC)
REPEATED_HOUR = datetime(2026, 10, 25, 1, tzinfo=UTC)  # 02:00 in Berlin, for the second time


class Fault(NamedTuple):
    seconds: float
    run: Callable[[float], Awaitable[None]]  # gets `seconds`


class Faults:
    def __init__(
        self,
        world: World,
        journal: Journal,
        leaders: Leaders,
        disks: Disks,
        deploys: Deploys,
        progress: Progress,
        results: Results,
        capacity: Space,
    ) -> None:
        """`capacity` is that of each disk."""
        self._world, self._journal, self._leaders = world, journal, leaders
        self._disks, self._deploys, self._progress, self._results = disks, deploys, progress, results
        self._capacity = capacity
        self._machines: dict[Machine, asyncio.Task[None]] = {}
        self._numbers = count(1)
        self.changes_leaders = True

    def all(self) -> dict[str, Fault]:
        downstream = [*TRAINING, *GAUNTLET]
        return {
            "short outages": Fault(9 * HOUR, self._short_outages),
            "long outage": Fault(26 * HOUR, self._long_outage),
            "power cut of all machines": Fault(8 * HOUR, self._power_cut),
            "lost machine": Fault(6 * HOUR, self._lose_machine),
            "new leaders": Fault(6 * HOUR, self._lose_leaders),
            "clock ahead": Fault(6 * HOUR, partial(self._step_clock, 3 * DAY)),
            "clock behind": Fault(6 * HOUR, partial(self._step_clock, -3 * DAY)),
            "broken players": Fault(DAY, partial(self._deploy_broken, SELFPLAY, downstream)),
            "broken training": Fault(DAY, partial(self._deploy_broken, TRAINING, GAUNTLET)),
            "broken size, loop and schedule": Fault(4.5 * DAY, self._deploy_with_overlooked_schedule),
        }

    # -- machines ------------------------------------------------------------------------------------------------------

    def add_machine(self) -> None:
        name = f"gpu-{next(self._numbers):03}"
        disk = Disk(name, "", name, capacity_bytes=self._capacity.bytes, capacity_inodes=self._capacity.inodes)
        self._disks.change("joined", [disk])
        machine = Machine(self._world, self._leaders, self._disks, disk, self._deploys, self._progress, self._results)
        self._machines[machine] = self._world.spawn(machine.run())

    def _any_machine(self) -> Machine:
        return self._world.rng.choice(list(self._machines))

    async def _short_outages(self, seconds: float) -> None:
        for away_seconds in (50, HOUR / 2, 2 * HOUR):
            self._any_machine().disconnect(away_seconds, loses_power=self._world.rng.random() < 0.5)
            await asyncio.sleep(seconds / 3)

    async def _long_outage(self, seconds: float) -> None:
        """The leader forgets a machine after a day."""
        self._any_machine().disconnect(seconds, loses_power=False)
        await asyncio.sleep(seconds)

    async def _power_cut(self, seconds: float) -> None:
        with self._progress.hindered(self._progress.declared):
            for machine in self._machines:
                machine.disconnect(seconds, loses_power=True)
            await asyncio.sleep(seconds)
        if NO_WORKER.name not in self._progress.alerts:
            raise Violation("no alert", f"all machines were off for {seconds / HOUR:.0f} h")

    async def _lose_machine(self, seconds: float) -> None:
        machine = self._any_machine()
        self._machines.pop(machine).cancel()
        self._disks.lose(machine.disk)
        self._world.loop.call_later(MembershipConfig().tombstone_seconds, self._disks.forget, machine.disk)
        await asyncio.sleep(seconds)
        self.add_machine()

    # -- leaders and clocks --------------------------------------------------------------------------------------------

    async def _lose_leaders(self, seconds: float) -> None:
        """For some hours, any call may lose the leader or stall."""
        self._change_leader()
        self._world.has_faults = self.changes_leaders
        await asyncio.sleep(seconds)
        self._world.has_faults = False

    def _change_leader(self) -> None:
        if self.changes_leaders:
            self._journal.lose_leader()

    async def miss_the_repeated_hour(self) -> None:
        """No node leads at the first 02:30, so the nightly run is made up for before the second."""
        back_at = (REPEATED_HOUR - START).total_seconds() + 2 * MINUTE
        await asyncio.sleep(back_at - HOUR - self._world.now)
        self._leaders.no_majority_until = back_at
        self._journal.lose_leader()

    async def _step_clock(self, step_seconds: int, seconds: float) -> None:
        """The clock is wrong for a while, and is then corrected."""
        with self._progress.hindered([SCHEDULED]):
            self._world.loop.offset_ms += step_seconds * 1000
            await asyncio.sleep(seconds)
            self._world.loop.offset_ms -= step_seconds * 1000

    # -- deploys -------------------------------------------------------------------------------------------------------

    async def _deploy_broken(
        self, broken: list[Work], starved: list[Work], seconds: float, unfixed: Collection[Work] = ()
    ) -> None:
        """The leader changes shortly before the fix, when the alert is active."""
        with self._progress.hindered([*broken, *starved]):
            await self._deploys.apply([*broken, *unfixed])
            await asyncio.sleep(seconds - 2 * HOUR)
            self._change_leader()
            await asyncio.sleep(2 * HOUR)
            await self._deploys.apply(unfixed)

    async def _deploy_with_overlooked_schedule(self, seconds: float) -> None:
        """One failed night raises no alert, so the next day's fix leaves the schedule broken."""
        with self._progress.hindered([SCHEDULED]):
            await self._deploy_broken([SELFPLAY[1], LOOPED], [TRAINING[1], GAUNTLET[1]], DAY, unfixed=[SCHEDULED])
            await asyncio.sleep(seconds - DAY)
            await self._deploys.apply()
