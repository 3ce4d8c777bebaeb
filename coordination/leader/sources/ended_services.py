"""The files of a failed or cancelled service: when they are final, and whether its replacement gets them.

A cancelled service's last snapshot arrives after the cancellation, so its files are final once its process has exited.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable
from typing import NamedTuple

from coordination.job_warnings import first_of
from coordination.jobs.records import JobRecord
from coordination.jobs.values.image_paths import own_cwd
from coordination.jobs.values.kept_paths import WRITTEN
from coordination.jobs.values.output_paths import WHOLE_DIRECTORY, is_on_host
from coordination.leader.core import LeaderCore
from coordination.queue import traits
from coordination.queue.commands import NewJob
from coordination.queue.specs import StoredSpec, parsed
from coordination.reads.reader import QueueReader
from coordination.scheduling.wall_time import ENDS_SLACK_MS


class ExitingServices(NamedTuple):
    """The jobs whose process may still be exiting. A job counts as cancelled before that, and before its worker has
    stored its last snapshot. Create this before reading the queue, so that no snapshot arrives in between."""

    numbers: frozenset[int]
    now: float  # unix seconds
    led_since: float

    @classmethod
    def of(cls, leader: LeaderCore) -> ExitingServices:
        now = leader.now_ms() / 1000
        return cls(frozenset(leader.rounds.endings), now, now - leader.led_for_seconds())

    def has(self, record: JobRecord) -> bool:
        """A new leader does not know whether a process has exited, so it assumes the whole grace period."""
        if (finished_at := record["finished_at"] or 0.0) >= self.led_since:
            return record["number"] in self.numbers
        until = finished_at + record["grace_seconds"] + ENDS_SLACK_MS / 1000
        return record["worker"] is not None and self.now < until


def warnings(jobs: Iterable[NewJob], exits: ExitingServices, reader: QueueReader) -> list[str]:
    """A warning for each new service that does not get the files of the one that it replaces."""
    found = []
    for job in jobs:
        if traits.is_service(job.max_attempts) and job.unique_key is not None:
            spec = parsed(job.spec)
            earlier = [record for id in reader.ended_services(job.unique_key) if (record := reader.job(id))]
            if old := _left_behind(spec, earlier, exits):
                found.append(_warning(spec, old))
    return list(filter(None, found))


def _left_behind(spec: StoredSpec, earlier: list[JobRecord], exits: ExitingServices) -> JobRecord | None:
    """The newest of the `earlier` services that has saved files, unless the new one gets them. One that started empty
    by mistake does not count if the new one names an older service."""
    ids = {record["id"] for record in earlier}
    named = ids & _sources(spec)
    for record in earlier:
        if record["id"] in named:
            return None
        has_outputs = _kept_paths(record) and (
            (record["snapshot"] and record["snapshot"]["files"]) or exits.has(record)
        )
        if (has_outputs or record["checkpoints"]) and (not named or ids & _sources(record)):
            return record
    return None


def _kept_paths(record: JobRecord) -> list[str]:
    return [WHOLE_DIRECTORY] if record.get("kept") == WRITTEN else record["output_paths"]


def _sources(job: JobRecord | StoredSpec) -> set[str]:
    return {source["job"] for source in job.get("from", {}).values()}


def _warning(spec: StoredSpec, old: JobRecord) -> str:
    id, cwd = old["id"], own_cwd(spec.get("cwd"), spec.get("image_mode")) or ""
    saved = first_of([path[:80] for path in _kept_paths(old)]) or "$P2P_CHECKPOINT_DIR"
    problem = f"the service {spec['name']} replaces {id}, but does not get its files ({saved})"
    if not _kept_paths(old):
        return f"{problem}; to download them: p2pctl fetch --checkpoints {id}"
    if not is_on_host(cwd):
        return f"{problem}; to keep them, cancel the new service and submit it again with --from {id}:."
    folder = shlex.quote(cwd) if len(cwd) <= 200 and cwd.isprintable() else "FOLDER"
    return "" if cwd == old["cwd"] else f"{problem}; to put them into its directory: p2pctl fetch {id} {folder}"
