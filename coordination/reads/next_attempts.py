"""What the next attempts of unfinished jobs would be given, if they were claimed now."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from coordination.queue.claimed import Claimed
from coordination.queue.tables import job_notes
from coordination.queue.tables.snapshots import SnapshotTable

_JOB = (
    "SELECT seq, id, kind, attempt, spec, (SELECT requires FROM shapes s WHERE s.shape = j.shape), "
    "checkpoint IS NOT NULL FROM jobs j WHERE id = ? AND finished_ms IS NULL"
)
_PENDING_SPEC = "SELECT spec FROM jobs WHERE seq = ? AND +state = 'pending'"
_QUEUED = "SELECT id FROM jobs WHERE seq IN (SELECT seq FROM snapshots) AND +state IN ('pending', 'waiting')"


def next_attempts(run: Callable[..., Any], job_ids: Iterable[str] | None) -> list[Claimed]:
    """Only the fields that decide which files an attempt needs are set. `run` executes a statement. None stands for
    all queued jobs that have a snapshot."""
    found = []
    for job_id in [id for (id,) in run(_QUEUED, ()).fetchall()] if job_ids is None else job_ids:
        for seq, id, kind, attempt, spec, requires, has_checkpoint in run(_JOB, (job_id,)).fetchall():
            snapshots = SnapshotTable(run).to_restore(seq, has_checkpoint=has_checkpoint)[:1]
            job = Claimed(id, kind, attempt + 1, 0, 0, None, spec, requires, None, seq, 0, 0, (), snapshots)
            found.append(job._replace(untrusted=job_notes.of(run, seq).get("untrusted_attempts")))
    return found


def pending_specs(run: Callable[..., Any], numbers: Iterable[int]) -> list[bytes]:
    """The specs of those of these jobs that are pending."""
    return [spec for number in numbers for (spec,) in run(_PENDING_SPEC, (number,)).fetchall()]
