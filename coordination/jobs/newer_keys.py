"""Finds the parts of a jobs.yaml that release 0.5.0 rejects. Pure.

A voter of that release could not read an applied file with any of them. In a node's own file, a kind has to wait for
the upgrade only if the queue itself must know them (`needs_series`).
"""

from __future__ import annotations

from collections.abc import Iterator

from config.typed import Place
from coordination.jobs.job import JobSpec
from coordination.jobs.kind_programs import FIELDS
from coordination.jobs.kinds import Kind, Kinds
from coordination.jobs.values import choices, name_params

_OF_0_5 = {"environment", "setup", "image", "inputs", "outputs", "publish", "resume_with", "secrets"}
_NEWER_OF_KINDS = {*FIELDS, "keep"} - _OF_0_5


def in_definition(kinds: Kinds) -> Iterator[Place]:
    for name, kind in kinds.by_name.items():
        yield from (("kinds", name, key) for key in sorted(kind.model_fields_set & _NEWER_OF_KINDS))
        yield from (("kinds", name, key) for key in in_job(kind))
        if kind.populate is not None and "after" in kind.populate.model_fields_set:
            yield ("kinds", name, "populate", "after")
    for name, schedule in kinds.schedules.items():
        yield from (("schedules", name, "job", key) for key in in_job(schedule.job))
    for name, loop in kinds.loops.items():
        if "on_failure" in loop.model_fields_set:
            yield ("loops", name, "on_failure")
        for number, job in enumerate(loop.jobs):
            yield from (("loops", name, "jobs", number, key) for key in in_job(job))


def in_job(job: JobSpec | Kind) -> Iterator[str]:
    if any(choices.is_late(text) or name_params.params_in(text) for text in job.inputs.values()):
        yield "inputs"
    if name_params.params_in(job.publish or ""):
        yield "publish"
    if "publish_if" in job.model_fields_set:
        yield "publish_if"


def needs_series(kind: Kind) -> bool:
    """Whether every voter must have the level `commands.SERIES` before the kind's jobs are submitted automatically."""
    return bool(kind.trigger or kind.keep or kind.publish_if or any(map(choices.is_late, kind.inputs.values())))
