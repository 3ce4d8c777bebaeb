"""One run: a fleet works under faults, and must then advance without them."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from unittest.mock import patch

from coordination.jobs.ids import new_ids
from p2p.loops import queue_maintenance
from tests.simulation.learning import definitions, growth
from tests.simulation.learning.deadlines import Deadlines
from tests.simulation.learning.instances import Contents
from tests.simulation.learning.journal import Journal
from tests.simulation.learning.leaders import Leaders
from tests.simulation.learning.ledger import Ledger
from tests.simulation.learning.machines import Machine
from tests.simulation.learning.operators import Operator
from tests.simulation.learning.oracle import Oracle
from tests.simulation.learning.scenario import DAY, HOUR, Scenario
from tests.simulation.learning.world import World
from tests.simulation.world import Violation

GENERATIONS = 2  # of each net, after the faults have stopped
RECOVERY_SECONDS = 2 * DAY


class Simulation:
    def __init__(self, scenario: Scenario, story: list[str] | None = None) -> None:
        self.world, self.ledger = World(scenario, story), Ledger()
        self._contents = Contents()
        self.rows: dict[str, int] = {}  # of each table, at the last check

    def run(self) -> Counter[str]:
        """Returns how often each event occurred. Raises Violation."""
        with (
            TemporaryDirectory() as folder,
            closing(Journal(self.world, Path(folder))) as self._journal,
            adapted_product(self.world.scenario.seed),
        ):
            self._oracle = Oracle(self.world, self._journal, self.ledger, self._contents)
            self.world.run(self._main())
        return self.world.seen

    async def _main(self) -> None:
        world, scenario = self.world, self.world.scenario
        leaders = Leaders(world, self._journal)
        deadlines = Deadlines(world, leaders, self.ledger, self._oracle)
        operator = Operator(world, leaders, self.ledger, self._oracle.retention)
        machines = [Machine(world, leaders, f"machine-{number}", self._contents) for number in range(scenario.machines)]
        self._journal.observers += [self._oracle.observe, operator.observe]
        self._oracle.on_producing = deadlines.on_producing
        for part in (leaders, *machines):
            world.spawn(part.run())
        if scenario.is_full_size:
            await operator.insist_on(definitions.Definition())
        else:
            await operator.insist_on(definitions.drawn(world.rng, has_services=scenario.has_services))
        world.spawn(deadlines.run())
        world.spawn(self._check_daily())
        faults = [world.spawn(operator.run()), world.spawn(self._lose_machines(machines))]
        await asyncio.sleep(scenario.seconds)
        world.has_faults = False
        for task in faults:
            task.cancel()
        await self._recover(operator)
        self._check_tables()

    async def _lose_machines(self, machines: list[Machine]) -> None:
        while True:
            await self.world.pause(self.world.scenario.outage_seconds)
            self.world.rng.choice(machines).lose()

    async def _recover(self, operator: Operator) -> None:
        """The operator restores a removed or broken kind, restarts a loop that a failure has paused, and cancels the
        services of users, which would keep their slots for good."""
        await asyncio.sleep(60)  # for the operator's last request
        definition = replace(self.ledger.definition, removed="", best="@latest", baseline="", is_trainer_broken=False)
        await operator.insist_on(definition)
        names = [f"{model}-{size}" for size in definition.sizes for model in ("net", "best")]
        goals = {name: self.ledger.highest(name) + (GENERATIONS if "net" in name else 1) for name in names}
        until = self.world.now + RECOVERY_SECONDS
        goals |= {
            f"games-{size}": self.ledger.highest(f"games-{size}") + 1 for size in definition.sizes if definition.code
        }
        while behind := self._behind(goals):
            if self.world.now > until:
                raise Violation("stalled", f"without faults, {' and '.join(behind)} did not advance")
            await operator.restart_loop()
            await operator.cancel_own_services()
            await asyncio.sleep(HOUR / 4)

    def _behind(self, goals: Mapping[str, int]) -> list[str]:
        """The names that lack their goal, and the instances that the definition no longer asks for."""
        ledger, kinds = self.ledger, self.ledger.definition.kinds
        instances = (job for job in ledger.unfinished.values() if job.code)
        old = (
            job
            for job in instances
            if job.code != kinds[job.kind].code or job.series not in kinds[job.kind].all_series()
        )
        return [*(name for name, goal in goals.items() if ledger.highest(name) < goal), *map(repr, old)]

    async def _check_daily(self) -> None:
        while True:
            await asyncio.sleep(DAY)
            self._check_tables()

    def _check_tables(self) -> None:
        journal = self._journal
        journal.replica.compare(journal.state)
        self.rows = growth.check_tables(journal.reader, self.ledger, journal.state.now_ms)


@contextmanager
def adapted_product(seed: int) -> Iterator[None]:
    """Job ids influence the delays of retries. The leader would log the errors that the faults cause."""
    logging.disable()
    try:
        with (
            patch.object(new_ids, "__defaults__", (Random(f"ids {seed}").randbytes,)),
            patch.object(queue_maintenance, "PRUNE_SECONDS", HOUR),
        ):
            yield
    finally:
        logging.disable(logging.NOTSET)
