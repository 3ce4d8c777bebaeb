"""The oracle's rules for `keep`: which versions and jobs one definition allows to delete."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from functools import cached_property

from tests.simulation.learning.definitions import Definition, Series
from tests.simulation.learning.ledger import Job, Ledger, Version


class Keeping:
    """Valid until the ledger changes."""

    def __init__(self, ledger: Ledger, definition: Definition) -> None:
        self._ledger, self._definition = ledger, definition

    def why_version_stays(self, version: Version) -> str:
        """Empty if it may be deleted."""
        if version not in self.old_versions:
            return "it is a user's, or among the newest"
        if version.tags:
            return "it is tagged by hand"
        if self._ledger.is_pinned(version.job):
            return "its job is pinned"
        return self.why_needed(version, late_only=False)

    def why_needed(self, version: Version, *, late_only: bool) -> str:
        """Empty if no job needs it. `late_only` ignores plain names, whose content a job holds in any case."""
        for job in self._ledger.unfinished.values():
            for job_input in job.inputs.values():
                if (
                    job_input.name == version.name
                    and version.number in (job_input.numbers or ())
                    and (job_input.form or not late_only)
                ):
                    return f"{job} reads it"
        if series := self._lagging_reader(version):
            return f"{series} has not used it"
        return ""

    def why_job_stays(self, job: Job) -> str:
        """Empty if it may be deleted."""
        if job not in self.old_jobs:
            return "it is unfinished, a user's, or among the newest"
        return "it is pinned" if self._ledger.is_pinned(job) else ""

    def held(self) -> set[tuple[Series, str]]:
        """The producers that must wait for a reader of ``@new``, each with the name that it publishes."""
        return {(version.series, version.name) for version in self.old_versions if self._lagging_reader(version)}

    @cached_property
    def old_versions(self) -> dict[Version, None]:
        """Those beyond `keep`, as an ordered set."""
        groups = defaultdict(list)
        for versions in self._ledger.versions.values():
            for version in versions.values():
                groups[version.series, version.name].append(version)
        return {version: None for group, keep in self._with_keep(groups) for version in group[:-keep]}

    @cached_property
    def old_jobs(self) -> dict[Job, bool]:
        """Those beyond `keep`. The value is false for a job that has finished together with one of the newest."""
        groups = defaultdict(list)
        for job in sorted(self._ledger.jobs.values(), key=lambda job: job.finished):
            if job.outcome:
                groups[job.series, job.outcome == "completed"].append(job)
        return {
            job: job.finished < group[-keep].finished
            for group, keep in self._with_keep(groups)
            for job in group
            if job.finished <= group[-keep - 1].finished
        }

    def _with_keep(self, groups: dict[tuple[Series | None, object], list]) -> Iterator[tuple[list, int]]:
        """The groups that are larger than their kind's `keep`."""
        for (series, _), group in groups.items():
            kind = self._definition.kinds.get(series.kind) if series is not None else None
            if kind is not None and len(group) > kind.keep:
                yield group, kind.keep

    def _lagging_reader(self, version: Version) -> Series | None:
        for series, name in self._definition.readers_of_new:
            if name == version.name and self._ledger.last_used(series, name) < version.number:
                return series
        return None
