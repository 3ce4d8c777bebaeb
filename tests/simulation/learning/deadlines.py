"""The oracle's rules for what an undisturbed leader must do soon: submit due triggers, apply `keep`, hold producers."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

from tests.simulation.learning.definitions import Series
from tests.simulation.learning.keeping import Keeping
from tests.simulation.learning.ledger import Job, Ledger
from tests.simulation.learning.scenario import HOUR, TICK_SECONDS
from tests.simulation.learning.world import World
from tests.simulation.world import Violation

PATIENCE_SECONDS = 3 * TICK_SECONDS
LONGEST_DELAY_SECONDS = HOUR  # after a failure


class Deadlines:
    def __init__(self, world: World, ledger: Ledger) -> None:
        self._world, self._ledger = world, ledger
        self._since: dict[tuple[str, object], float] = {}  # by rule and subject: since when it has applied

    async def run(self) -> None:
        while True:
            await asyncio.sleep(TICK_SECONDS)
            self._since = {key: self._since.get(key, self._world.now) for key in self._duties()}
            for rule, subject in self._since:
                delay = LONGEST_DELAY_SECONDS if subject in self._ledger.failing else 0
                if rule != "held" and self._waited(rule, subject) > PATIENCE_SECONDS + delay:
                    raise Violation(rule, f"{subject}, for {self._waited(rule, subject):.0f} s")

    def on_submitted(self, job: Job) -> None:
        if job.trigger:
            self._since.pop(("not submitted", job.series), None)
        if self._waited("held", (job.series, job.publish)) > PATIENCE_SECONDS and self._is_held(job):
            raise Violation("not held", f"{job} was submitted, although a reader of @new is behind")

    def on_progress(self, job: Job) -> None:
        """A reader may catch up and fall behind again between two looks."""
        if job.trigger:
            self._since = {key: since for key, since in self._since.items() if key[0] != "held"}

    def _is_held(self, job: Job) -> bool:
        return (job.series, job.publish) in Keeping(self._ledger, self._ledger.definition).held()

    def _waited(self, rule: str, subject: object) -> float:
        return self._world.now - max(self._since.get((rule, subject), self._world.now), self._world.disturbed_at)

    def _duties(self) -> Iterator[tuple[str, object]]:
        ledger = self._ledger
        keeping = Keeping(ledger, ledger.definition)
        held = keeping.held()
        if held:
            self._world.note("producer held")
        yield from (("held", producer) for producer in held)
        yield from (("not submitted", series) for series in self._due_series() if series not in dict(held))
        # An unfinished job also protects other versions with the same content.
        roots = {root for job in ledger.unfinished.values() for root in self._roots_of(job)}
        for version in keeping.old_versions:
            if version.root not in roots and not keeping.why_version_stays(version):
                yield "not deleted", version
        for job, is_certain in keeping.old_jobs.items():
            if is_certain and not keeping.why_job_stays(job) and not self._may_be_in_newest_iteration(job):
                yield "not deleted", job

    def _may_be_in_newest_iteration(self, job: Job) -> bool:
        if not job.is_of_loop:
            return False
        ends = [other for other in self._ledger.jobs.values() if other.is_of_loop and other.kind == "summary"]
        return len(ends) < 2 or job.seq > ends[-2].seq

    def _roots_of(self, job: Job) -> Iterator[str]:
        for path, job_input in job.inputs.items():
            versions = self._ledger.versions[job_input.name]
            if job_input.form != "new" and not job_input.form.startswith("last"):
                yield from (
                    job.roots[path]
                    if job.roots
                    else (versions[n].root for n in job_input.numbers or () if n in versions)
                )

    def _due_series(self) -> Iterator[Series]:
        busy = [job.series for job in self._ledger.unfinished.values() if job.trigger]
        for kind in self._ledger.definition.kinds.values():
            for series in kind.all_series() if kind.after else ():
                is_busy = any(other == series or other.has_other_axes(series) for other in busy)
                if not is_busy and self._ledger.is_due(series, kind.trigger_of(series)):
                    yield series
