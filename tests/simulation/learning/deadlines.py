"""The promise that versions and jobs do not pile up: an undisturbed leader applies `keep`, or holds their producer."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress

from coordination.errors import Refused
from tests.simulation.learning.leaders import Leaders
from tests.simulation.learning.ledger import WITHDRAWN, Job, Ledger, Version
from tests.simulation.learning.oracle import Oracle
from tests.simulation.learning.scenario import DAY, TICK_SECONDS
from tests.simulation.learning.world import World
from tests.simulation.world import Violation

PATIENCE_SECONDS = 3 * TICK_SECONDS
SPARE_JOBS = 10  # of a series, such as those that a loop or a dependent still needs


class Deadlines:
    def __init__(self, world: World, leaders: Leaders, ledger: Ledger, oracle: Oracle) -> None:
        self._world, self._leaders, self._ledger = world, leaders, ledger
        self._retention, self._batches = oracle.retention, oracle.batches
        self._since: dict[tuple[str, object], float] = {}  # by rule and subject: since when it has applied

    async def run(self) -> None:
        while True:
            await asyncio.sleep(TICK_SECONDS)
            with suppress(Refused):
                if self._leaders.current().dispatcher.trimmer.problem:  # the operator is asked to allow a deletion
                    self._world.disturbed_at = self._world.now
            self._since = {key: self._since.get(key, self._world.now) for key in self._duties()}
            for rule, subject in self._since:
                if rule == "not deleted" and self._waited(rule, subject) > PATIENCE_SECONDS:
                    raise Violation(rule, f"{subject}, for {self._waited(rule, subject):.0f} s")

    def on_producing(self, job: Job) -> None:
        for batch in self._backlog() if job.series and job.publish else ():
            is_its_own = (batch.series, batch.name) == (job.series, job.publish)
            if is_its_own and self._waited("backlog", batch) > PATIENCE_SECONDS:
                raise Violation("not held", f"{job} adds versions, although {batch} is unread and beyond `keep`")

    def _waited(self, rule: str, subject: object) -> float:
        return self._world.now - max(self._since.get((rule, subject), self._world.now), self._world.disturbed_at)

    def _backlog(self) -> list[Version]:
        unread = self._retention.unread(self._ledger.definition)
        return [batch for batch in self._retention.beyond_keep(self._ledger.definition) if batch in unread]

    def _duties(self) -> Iterator[tuple[str, object]]:
        for batch in self._backlog():
            self._world.note("producer held")
            yield "backlog", batch
        ledger = self._ledger
        awaited = {id for job in ledger.unfinished.values() for id in job.sources}
        for version in self._surplus():
            if not (self._retention.hold_on(version) or (version.job and version.job.id in awaited)):
                yield "not deleted", version
        makers = {version.job for version in ledger.stored.values()}
        others = (job for job in ledger.recorded.values() if job.outcome and job not in makers)
        for series, jobs in Counter(job.series for job in others if not ledger.is_pinned(job)).items():
            kind = ledger.definition.kinds.get(series.kind) if series else None
            if kind and jobs > 2 * kind.keep + SPARE_JOBS:
                yield "not deleted", f"the jobs of {series}"

    def _surplus(self) -> Iterator[Version]:
        """A loop deletes its old states only when it stores a new one."""
        definition, expired_ms = self._ledger.definition, self._world.loop.now_ms() - DAY * 1000
        for version in self._retention.beyond_keep(definition):
            readers = (series for series, name in definition.readers_of_new if name == version.name)
            if all(self._batches.is_surely_used(series, version) for series in readers):
                yield from () if version.name.startswith("loops/") else [version]
        for version in self._ledger.stored.values():
            if version.state == WITHDRAWN and version.withdrawn_ms < expired_ms:
                yield version
