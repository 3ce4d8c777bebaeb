"""Keeps the queue stocked and training loops running, as the jobs.yaml in force specifies.

`coordination.leader.auto_submit.population` and `coordination.leader.auto_submit.iterations` decide which jobs are
added.
"""

from __future__ import annotations

from coordination.unified_queue_populator import Populator
from p2p.cluster.transient import TRANSIENT_ERRORS
from p2p.loops.base import Loop


class QueuePopulatorLoop(Loop):
    name = "QueuePopulatorLoop"

    def __init__(self, populator: Populator, interval_seconds: float) -> None:
        super().__init__(interval_seconds)
        self._populator = populator
        populator.when_ready(self.poke)

    async def turn(self) -> None:
        if not self._populator.leads:
            return
        if not self._populator.enabled:
            await self._populator.apply_keep()
            return
        try:
            self.stats["items_added"] += await self._populator.populate_by_itself()
            self._populator.last_error = None
        except TRANSIENT_ERRORS as error:
            self._populator.last_error = str(error)
            raise
