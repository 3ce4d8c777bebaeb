"""Records in the queue which finished attempts wrote nothing, to distinguish an empty log from a lost one.

These attempts have no tree. A batch of them costs one journal entry, and no result waits for it.
An attempt is left out if its folder is gone or the machine has restarted, because its log may have been lost.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from itertools import islice

import psutil

from coordination.errors import Refused
from coordination.queue.commands import AttemptLog
from p2p.runner.client import AttemptReport
from p2p.worker.attempt.local_job import Key, LocalJob

log = logging.getLogger(__name__)

BATCH_SECONDS = 1.0
BATCH_ATTEMPTS = 1_000


class EmptyLogs:
    """Use on the event loop, except for `item_of`."""

    def __init__(self, record: Callable[[list[AttemptLog]], Awaitable[None]]) -> None:
        """`record` waits for a leader, and raises Refused if the leader rejects the record."""
        self._record = record
        self._boot_ms = psutil.boot_time() * 1000
        self._items: dict[Key, AttemptLog] = {}
        self._added = asyncio.Event()

    def item_of(self, job: LocalJob, report: AttemptReport) -> AttemptLog | None:
        """The record for a finished attempt whose folder has no logs. Returns None if they may have been lost in a
        power cut instead."""
        ended_ms = report.ended_ms or 0
        if report.reason == "machine_restarted" or ended_ms < self._boot_ms:
            return None
        return AttemptLog(job.id, job.attempt, job.rank, 0, int(ended_ms), final=True)

    def add(self, items: Iterable[AttemptLog]) -> None:
        for item in items:
            self._items[item.id, item.attempt] = item
            self._added.set()

    async def run(self) -> None:
        while True:
            if not self._items:
                self._added.clear()
                await self._added.wait()
            await asyncio.sleep(BATCH_SECONDS)
            await self.flush()

    async def flush(self) -> None:
        """Records the attempts that were added so far."""
        items = iter(list(self._items.values()))
        while batch := list(islice(items, BATCH_ATTEMPTS)):
            try:
                await self._record(batch)
            except Refused as error:
                log.debug("%d empty logs are not recorded: %s", len(batch), error)
            for item in batch:
                self._items.pop((item.id, item.attempt), None)
