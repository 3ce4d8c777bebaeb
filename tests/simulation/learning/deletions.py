"""Finds what an entry has deleted, checks that by the rules of `keeping`, and removes it from the ledger."""

from __future__ import annotations

from coordination.reads.reader import QueueReader
from tests.simulation.learning.keeping import Keeping
from tests.simulation.learning.ledger import Job, Ledger, Version
from tests.simulation.learning.scenario import TICK_SECONDS
from tests.simulation.learning.world import World
from tests.simulation.world import Violation

OVERLAP_SECONDS = TICK_SECONDS + 60  # a leader learns in its next iteration of a definition that was committed late


class Deletions:
    def __init__(self, world: World, reader: QueueReader, ledger: Ledger) -> None:
        self._world, self._reader, self._ledger = world, reader, ledger

    def follow_trim(self) -> None:
        rules, versions, jobs = self._rules(), self._deleted_versions(), self._deleted_jobs()
        for version in versions:
            self._check("version deleted by keep", version, [keeping.why_version_stays(version) for keeping in rules])
        for job in jobs:
            self._check("job deleted by keep", job, [keeping.why_job_stays(job) for keeping in rules])
        self._forget(versions, jobs)

    def follow_put(self, name: str, keep: int) -> None:
        """``files put --keep`` also deletes tagged versions, and those of users."""
        rules, versions = self._rules(), self._deleted_versions()
        old = list(self._ledger.versions[name].values())[:-keep]
        for version in versions:
            obstacles = [keeping.why_needed(version, late_only=True) for keeping in rules]
            self._check("version deleted by put", version, obstacles if version in old else ["it is among the newest"])
        self._forget(versions, [])

    def follow_prune(self) -> None:
        self._forget([], self._deleted_jobs())

    def _rules(self) -> list[Keeping]:
        """Those of each definition by which the leader may have decided."""
        ledger = self._ledger
        recent = (definition for until, definition in ledger.replaced if self._world.now - until < OVERLAP_SECONDS)
        return [Keeping(ledger, definition) for definition in (ledger.definition, *recent)]

    def _check(self, what: str, deleted: Version | Job, obstacles: list[str]) -> None:
        self._world.note(what, deleted)
        if all(obstacles):
            raise Violation("keep", f"{deleted} was deleted, although {obstacles[0]}")

    def _deleted_versions(self) -> list[Version]:
        stored = set(self._reader.query("SELECT name, version FROM files", ()))
        known = (version for versions in self._ledger.versions.values() for version in versions.values())
        return [version for version in known if (version.name, version.number) not in stored]

    def _deleted_jobs(self) -> list[Job]:
        stored = {id for (id,) in self._reader.query("SELECT id FROM jobs", ())}
        return [job for id, job in self._ledger.jobs.items() if id not in stored]

    def _forget(self, versions: list[Version], jobs: list[Job]) -> None:
        for version in versions:
            del self._ledger.versions[version.name][version.number]
        for job in jobs:
            del self._ledger.jobs[job.id]
