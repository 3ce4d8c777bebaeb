"""Keeps the queue stocked and training loops running, as the jobs.yaml in force specifies.

`coordination.leader.auto_submit.population` and `coordination.leader.auto_submit.iterations` decide which jobs are
added.
"""

from __future__ import annotations

import logging

from coordination.unified_queue_populator import IDLE_WITHOUT_EXTRA, Populator
from p2p.cluster.transient import TRANSIENT_ERRORS
from p2p.loops.base import Loop

log = logging.getLogger(__name__)


class QueuePopulatorLoop(Loop):
    name = "QueuePopulatorLoop"

    def __init__(self, populator: Populator, interval_seconds: float) -> None:
        super().__init__(interval_seconds)
        self._populator = populator
        self._has_logged_idleness = False
        populator.when_ready(self.poke)

    async def turn(self) -> None:
        if not self._populator.leads:
            return
        if not self._populator.enabled:
            if self._populator.lacks_extra and not self._has_logged_idleness:
                self._has_logged_idleness = True
                log.info("the populator is %s", IDLE_WITHOUT_EXTRA)
            await self._populator.apply_keep()
            return
        try:
            self.stats["items_added"] += await self._populator.populate_by_itself()
            self._populator.last_error = None
        except TRANSIENT_ERRORS as error:
            self._populator.last_error = str(error)
            raise
