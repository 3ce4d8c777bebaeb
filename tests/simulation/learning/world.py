"""What all parts of a run share: the scenario, the clock, the random numbers, the transcript and the first failure."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Coroutine
from random import Random
from typing import Any

from p2p.cluster.transient import TRANSIENT_ERRORS
from tests.simulation.learning.scenario import Scenario
from tests.simulation.learning.virtual_time import VirtualLoop


class World:
    def __init__(self, scenario: Scenario, story: list[str] | None) -> None:
        """The transcript is appended to `story`."""
        self.scenario, self.story = scenario, story
        self.rng = Random(scenario.seed)
        self.loop = VirtualLoop()
        self.loop.set_exception_handler(lambda _, context: self._fail(context.get("exception")))
        self.seen = Counter[str]()
        self.has_faults = True
        self.disturbed_at = 0.0  # when the leader was last unable to act
        self.failure: BaseException | None = None

    @property
    def now(self) -> float:
        return self.loop.time()

    def note(self, what: str, *details: object) -> None:
        self.seen[what] += 1
        if self.story is not None:
            self.story.append(" ".join([f"{self.now:11.3f}", what, *map(str, details)]))

    def fault(self, probability: float) -> bool:
        return self.has_faults and self.rng.random() < probability

    async def pause(self, mean_seconds: float) -> None:
        await asyncio.sleep(self.rng.expovariate(1 / mean_seconds))

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """An exception in the task ends the run."""
        task = self.loop.create_task(work)
        task.add_done_callback(lambda _: task.cancelled() or self._fail(task.exception()))
        return task

    def run(self, main: Coroutine[Any, Any, None]) -> None:
        """Raises the first exception of any task or callback."""
        try:
            self.spawn(main).add_done_callback(lambda _: self.loop.stop())
            self.loop.run_forever()
        finally:
            self._close()
        if self.failure is not None:
            raise self.failure

    def _fail(self, error: BaseException | None) -> None:
        if error is not None and not isinstance(error, TRANSIENT_ERRORS):
            self.failure = self.failure or error
            self.loop.stop()

    def _close(self) -> None:
        failure, self.story = self.failure, None
        while tasks := asyncio.all_tasks(self.loop):
            for task in tasks:
                task.cancel()
            self.loop.call_soon(self.loop.stop)
            self.loop.run_forever()
        self.loop.close()
        self.failure = failure
