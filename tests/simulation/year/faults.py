"""The faults of a month. Each is a coroutine that also ends its fault, and says which work it excuses."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection
from datetime import UTC, datetime
from functools import partial
from itertools import count

from p2p.cluster.membership.config import MembershipConfig
from tests.simulation.learning.journal import Journal
from tests.simulation.learning.leaders import Leaders
from tests.simulation.learning.scenario import DAY, HOUR, MINUTE
from tests.simulation.learning.world import World
from tests.simulation.year.deploys import Deploys
from tests.simulation.year.disks import Disk, Disks
from tests.simulation.year.fleet import GAUNTLET, LOOPED, SCHEDULED, SELFPLAY, TRAINING, Work
from tests.simulation.year.machines import Machine
from tests.simulation.year.progress import Progress

START = datetime(2026, 10, 23, 12, tzinfo=UTC)
REPEATED_HOUR = datetime(2026, 10, 25, 1, tzinfo=UTC)  # 02:00 in Berlin, for the second time
Fault = Callable[[], Awaitable[None]]


class Faults:
    def __init__(
        self,
        world: World,
        journal: Journal,
        leaders: Leaders,
        disks: Disks,
        deploys: Deploys,
        progress: Progress,
        capacity: tuple[int, int],
    ) -> None:
        """`capacity` is that of each disk, in bytes and inodes."""
        self._world, self._journal, self._leaders = world, journal, leaders
        self._disks, self._deploys, self._progress, self._capacity = disks, deploys, progress, capacity
        self._machines: dict[Machine, asyncio.Task[None]] = {}
        self._numbers = count(1)
        self.changes_leaders = True

    def all(self) -> dict[str, Fault]:
        faults: dict[str, Fault] = {
            "short outages": self._short_outages,
            "long outage": self._long_outage,
            "power cut of all machines": self._power_cut,
            "lost machine": self._lose_machine,
            "new leaders": self._lose_leaders,
            "clock ahead": partial(self._step_clock, 3 * DAY),
            "clock behind": partial(self._step_clock, -3 * DAY),
        }
        downstream = [*TRAINING, *GAUNTLET]
        for name, broken, starved in (
            ("players", SELFPLAY, downstream),
            ("players of one size", SELFPLAY[1:], downstream[1::2]),
            ("training", TRAINING, GAUNTLET),
            ("schedule", [SCHEDULED], []),
            ("loop", [LOOPED], []),
        ):
            if broken[0] in self._progress.declared:
                faults[f"broken {name}"] = partial(self._deploy_broken, broken, starved)
        return faults

    # -- machines ------------------------------------------------------------------------------------------------------

    def add_machine(self) -> None:
        name = f"gpu-{next(self._numbers):03}"
        disk = Disk(name, "", name, capacity_bytes=self._capacity[0], capacity_inodes=self._capacity[1])
        self._disks.change("joined", [disk])
        machine = Machine(self._world, self._leaders, self._disks, disk, self._deploys, self._progress)
        self._machines[machine] = self._world.spawn(machine.run())

    def _any_machine(self) -> Machine:
        return self._world.rng.choice(list(self._machines))

    async def _short_outages(self) -> None:
        for seconds in (50, HOUR / 2, 2 * HOUR):
            self._any_machine().disconnect(seconds, loses_power=self._world.rng.random() < 0.5)
            await asyncio.sleep(seconds + 2 * HOUR)

    async def _long_outage(self) -> None:
        """The leader forgets a machine after a day."""
        self._any_machine().disconnect(26 * HOUR, loses_power=False)
        await asyncio.sleep(26 * HOUR)

    async def _power_cut(self) -> None:
        with self._progress.hindered(self._progress.declared):
            for machine in self._machines:
                machine.disconnect(8 * HOUR, loses_power=True)
            await asyncio.sleep(8 * HOUR)

    async def _lose_machine(self) -> None:
        machine = self._any_machine()
        self._machines.pop(machine).cancel()
        self._disks.lose(machine.disk)
        self._world.loop.call_later(MembershipConfig().tombstone_seconds, self._disks.forget, machine.disk)
        await asyncio.sleep(6 * HOUR)
        self.add_machine()

    # -- leaders and clocks --------------------------------------------------------------------------------------------

    async def _lose_leaders(self) -> None:
        """For some hours, any call may lose the leader or stall."""
        self._change_leader()
        self._world.has_faults = self.changes_leaders
        await asyncio.sleep(6 * HOUR)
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

    async def _step_clock(self, seconds: int) -> None:
        """The clock is wrong for six hours, and is then corrected."""
        with self._progress.hindered([SCHEDULED]):
            self._world.loop.offset_ms += seconds * 1000
            await asyncio.sleep(6 * HOUR)
            self._world.loop.offset_ms -= seconds * 1000

    # -- deploys -------------------------------------------------------------------------------------------------------

    async def _deploy_broken(self, broken: Collection[Work], starved: Collection[Work]) -> None:
        """The leader changes shortly before the fix, when the alert is active."""
        with self._progress.hindered([*broken, *starved]):
            await self._deploys.apply(broken)
            await asyncio.sleep(DAY - 2 * HOUR)
            self._change_leader()
            await asyncio.sleep(2 * HOUR)
            await self._deploys.apply()
