"""Lets an unchanged rerun of a step with `cache` replace that step's result.

The rerun has no `cache` itself, so it always runs. It gets a key under which later lookups find it (`reads.cached`).
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from typing import Any

from coordination.jobs import cache_keys
from coordination.jobs.compound_fields import Source
from coordination.queue.commands import NewJob
from coordination.queue.specs import parsed
from coordination.reads.reader import QueueReader


def with_keys(jobs: Sequence[NewJob], positions: Iterable[int], reader: QueueReader) -> tuple[NewJob, ...]:
    """`positions` are those of the jobs that have `rerun_of`, and neither `cache` nor a unique key."""
    keyed = list(jobs)
    for n in positions:
        job = jobs[n]
        stored = reader.stored.find(parsed(job.spec)["rerun_of"])
        key = stored and cache_keys.step_of(stored.job.unique_key)
        if stored and key and _identity(stored.job) == _identity(job):
            keyed[n] = job._replace(unique_key=cache_keys.beside(key, job.id))
    return tuple(keyed)


def _identity(job: NewJob) -> str:
    """A key that is the same before and after the job has run. It differs from the step's own key, which has the
    publishers of inputs in place of their content."""
    spec: dict[str, Any] = json.loads(job.spec) | {"cache": True, "published": None}
    spec["from"] = {path: [one.get(name) for name in Source.model_fields] for path, one in spec.get("from", {}).items()}
    return cache_keys.key_of(spec, job.array)
