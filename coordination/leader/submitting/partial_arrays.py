"""Completes a cached array that lacks the results of some members (see `cache`).

Those members run again under their own ids, so later steps and early stopping still see one array. They get the
resources and limits of the new submission, which the user may have raised because of the failure.
"""

from __future__ import annotations

import json
from collections.abc import Iterator

from coordination.job_warnings import first_of
from coordination.jobs import cache_keys
from coordination.jobs.values.indexes import parse
from coordination.leader.proposals import entry_slices
from coordination.queue import commands as c
from coordination.queue.specs import parsed
from coordination.reads.cached import Earlier
from coordination.reads.reader import QueueReader


def obstacle(earlier: Earlier, job: c.NewJob, level: int, now_ms: int, reader: QueueReader) -> str:
    """Why the missing members of `earlier` cannot run as `job` asks, or ""."""
    record = reader.array_row(earlier.id)
    if record is None or earlier.is_pruned:
        return "the records of some members were deleted"
    if level < c.RESUMING:
        return "a voter runs an earlier release"
    if (record["kind"], record["group"]) != (job.kind, job.group):
        return "its missing members cannot move to another kind or group"
    return "its missing members cannot wait for `not_before`" if job.not_before_ms > now_ms else ""


def keeps_failing(earlier: Earlier, job: c.NewJob, reader: QueueReader) -> bool:
    """Whether all that `earlier` lacks are members that have failed again after a retry with the settings of `job`."""
    stored = reader.stored.find(earlier.id)
    if stored is None or earlier.unmade or earlier.is_pruned:
        return False
    return _settings(stored.job) == _settings(job) and reader.cached.failed_again(earlier.again)


def commands(earlier: Earlier, job: c.NewJob, now_ms: int) -> Iterator[c.RetryArray]:
    for members in entry_slices(earlier.again) if earlier.again else [()]:
        yield c.RetryArray(now_ms, earlier.id, members, earlier.lost, *_settings(job))


def _settings(job: c.NewJob) -> tuple[str, str, int, str, int, int, int, str]:
    """The last fields of `commands.RetryArray`."""
    spec = parsed(job.spec)
    changes = json.dumps({key: spec.get(key) for key in cache_keys.SETTINGS})
    return (
        job.array,
        changes,
        job.priority,
        job.requires,
        job.max_attempts,
        job.backoff_ms,
        job.timeout_ms,
        job.no_retry,
    )


def runs_again(earlier: Earlier, job: c.NewJob) -> str:
    """Tells the user which members are reused and which are not."""
    parts = [f"only {earlier.kept:,} of {parse(job.array).size:,} members have results"]
    if earlier.again:
        parts.append(f"{_members(earlier)} will run again (failed, cancelled, or outputs gone)")
    if earlier.unmade:
        parts.append(f"{earlier.unmade:,} that never started will run now")
    return "; ".join(parts)


def stays_failed(earlier: Earlier) -> str:
    retry = f"p2pctl retry {earlier.again[0]}"
    return f"{_members(earlier)} failed again with these limits and will not run; to try once more: {retry}"


def _members(earlier: Earlier) -> str:
    return f"member{'s' * (len(earlier.again) > 1)} {first_of([id.rpartition('.')[2] for id in earlier.again])}"
