"""Keeps the queue stocked and training loops running, as configured in ``config/jobs.yaml``.

`coordination.leader.auto_submit.population` decides which jobs are missing, and this module submits them.
`coordination.leader.auto_submit.training_loops` runs the loops. `Populator` runs inside a node, and
`get_queue_populator()` gives operators access to it from any process.
"""

from __future__ import annotations

import asyncio
import secrets
import threading
from collections import defaultdict
from collections.abc import Mapping
from typing import Annotated, Any

from typing_extensions import TypedDict

from coordination import live
from coordination.answers import Answer, Count
from coordination.daemon_types import DaemonState
from coordination.leader.auto_submit.population import KindCounts, PopulatorTarget, targets, wanted
from coordination.leader.auto_submit.training_loops import TrainingLoopRunner
from coordination.leader.dispatcher import Dispatcher
from coordination.reads.reader import QueueReader
from coordination.responses import At, says

WAIT_SECONDS = 0.01


class PopulatorDetails(TypedDict):
    last_populate_time: At | None
    items_added_hour: int
    enabled: bool
    kinds: Annotated[dict[str, str], says("why jobs were or were not added, by kind")]
    targets: Annotated[dict[str, PopulatorTarget], says("by kind, for the kinds that the populator fills")]
    last_error: str | None
    daemon: DaemonState


class PopulatorHealth(TypedDict):
    is_healthy: bool
    message: str
    details: PopulatorDetails


class Populator:
    """Fills the queue. `p2p.loops.queue_populator` calls it periodically."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        *,
        enabled: bool = True,
        totals: Mapping[str, int] | None = None,
        stocks_kinds: bool = True,
    ) -> None:
        """`stocks_kinds` is false where the kinds cannot run. Loops and manual calls of `populate` still work."""
        self._dispatcher = dispatcher
        self.loops = TrainingLoopRunner(dispatcher)
        self.enabled, self._stocks_kinds = enabled, stocks_kinds
        self._totals = dict(totals or {})
        self._added_at: dict[str, int] = {}  # kind -> monotonic ms
        self._filling = threading.Lock()  # not an asyncio lock, because operators' calls run on their own event loops
        self.last_populate_ms: int | None = None
        self.last_error: str | None = None
        self._added: list[tuple[int, int]] = []  # (unix ms, jobs), of the last hour
        self._why: dict[str, str] = {}

    @property
    def leads(self) -> bool:
        """Only the leader fills the queue."""
        return self._dispatcher.leads

    async def populate_by_itself(self) -> int:
        """The periodic form of `populate`, which respects `stocks_kinds`."""
        return await self._one_by_one(force=False, kinds=self._stocks_kinds)

    async def populate(self, *, force: bool = False) -> int:
        """Submits the missing jobs and returns their number. Errors of the submission propagate."""
        return await self._one_by_one(force=force, kinds=True)

    async def _one_by_one(self, *, force: bool, kinds: bool) -> int:
        """Serializes calls, because two concurrent ones would fill the queue twice."""
        while not self._filling.acquire(blocking=False):  # noqa: ASYNC110 - the holder may be on another loop
            await asyncio.sleep(WAIT_SECONDS)
        try:
            return await self._populate(force, kinds)
        finally:
            self._filling.release()

    async def _populate(self, force: bool, kinds: bool) -> int:
        added = await self.loops.turn(force=force)
        counts = await self._counts() if kinds else {}
        for want in wanted(self._dispatcher.kinds, counts, force=force, totals=self._totals) if kinds else ():
            self._why[want.kind] = want.why
            if not want.jobs:
                continue
            key = f"populator-{secrets.token_hex(12)}"
            answer = await self._dispatcher.submitter.submit(
                want.jobs, batch=True, key=key, digest="", user="populator"
            )
            added += sum(answer["created"])
            self._added_at[want.kind] = self._dispatcher.mono_ms()
        now = self._dispatcher.now_ms()
        self.last_populate_ms = now
        self._added = [(at, n) for at, n in self._added if at > now - 3_600_000]
        if added:
            self._added.append((now, added))
        return added

    async def _counts(self) -> dict[str, KindCounts]:
        minute = self._dispatcher.now_ms() // 60_000 - 59

        def read(reader: QueueReader) -> tuple[Any, ...]:
            return reader.counts(), reader.ends_since(minute), reader.totals()

        counts, ends, totals = await self._dispatcher.ask(read)
        unfinished: defaultdict[str, int] = defaultdict(int)
        for state, kind, _group, n in counts:
            if state in ("waiting", "pending", "claimed", "running"):
                unfinished[kind] += n
        hour: defaultdict[tuple[str, str], int] = defaultdict(int)
        for _minute, kind, what, n in ends:
            hour[(kind, what)] += n
        now = self._dispatcher.mono_ms()
        return {
            kind: KindCounts(
                unfinished=unfinished[kind],
                submitted_ever=totals.get((kind, "submitted"), 0),
                completed_hour=hour[(kind, "completed")],
                failed_hour=hour[(kind, "failed")],
                since_added=(now - self._added_at[kind]) / 1000 if kind in self._added_at else float("inf"),
            )
            for kind in self._dispatcher.kinds.by_name
        }

    async def health(self, daemon: DaemonState) -> PopulatorHealth:
        last = self.last_populate_ms
        hour = self._dispatcher.now_ms() - 3_600_000
        healthy = self.enabled and self.last_error is None and last is not None and not self.loops.paused
        message = "populating" if self.enabled else "switched off; populate by hand with force"
        if self.last_error:
            message = f"the last attempt failed: {self.last_error}"
        elif self.enabled and last is None:
            message = "has not populated yet"
        elif self.enabled and self.loops.paused:
            message = "; ".join(self.loops.paused)
        return {
            "is_healthy": healthy,
            "message": message,
            "details": {
                "last_populate_time": last / 1000 if last is not None else None,
                "items_added_hour": sum(n for at, n in self._added if at > hour),
                "enabled": self.enabled,
                "kinds": {**self._why, **self.loops.why},
                "targets": targets(self._dispatcher.kinds, await self._counts(), totals=self._totals),
                "last_error": self.last_error,
                "daemon": daemon,
            },
        }


class QueuePopulator:
    """The operators' interface to the populator. Every call works with or without ``await``."""

    def health_check(self) -> Answer:
        """The populator's health, as `is_healthy`, `message` and `details`. The details are ``daemon``, ``kinds``,
        ``last_populate_time`` and ``items_added_hour``.
        """
        return live.backend().call("populator")

    def populate_all_queues(self, force: bool = False) -> Count:
        """Fills the queue now; returns how many jobs were added."""
        return Count(live.backend().call("populate", force=force)["added"])


_populator = QueuePopulator()


def get_queue_populator() -> QueuePopulator:
    """Returns the populator of the node in this process, or of the node at ``P2P_URL``."""
    return _populator
