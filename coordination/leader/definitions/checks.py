"""Builds the jobs that a definition would submit, so that a mistake is reported now and not at night. Blocks."""

from __future__ import annotations

import difflib
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from config.typed import Place, join
from coordination.errors import InvalidInput
from coordination.jobs.kinds import Kind, Kinds
from coordination.jobs.training_loops import ITERATION, name_of
from coordination.leader.auto_submit import iterations, population
from coordination.leader.submitting.submission import Submission

ANY_ROOT = "0" * 64
WITH_STATE = iterations.Progress(version=1)  # of a loop after its first iteration


@dataclass
class Requirements:
    """What the jobs of a definition need from the cluster. Each maps to the first part of the file that needs it."""

    files: dict[str, str] = field(default_factory=dict)
    secrets: dict[tuple[str | None, str], str] = field(default_factory=dict)  # see `job_secrets.Wanted`
    warnings: list[str] = field(default_factory=list)  # that a submitter of these jobs would get


class _Sample(NamedTuple):
    place: Place
    jobs: list[dict[str, Any]]
    is_batch: bool = False


def check(kinds: Kinds, now_ms: int) -> Requirements:
    """Raises InvalidInput with the file's line. The folders need not have been uploaded."""
    kinds = kinds.with_folders({folder: {"working_dir": ANY_ROOT} for folder in kinds.named_folders} | kinds.folders)
    required = Requirements()
    states = {f"{name_of(loop)}@{WITH_STATE.version}" for loop in kinds.loops}
    for sample in _samples(kinds):
        submission = Submission(kinds, now_ms, batch=sample.is_batch)
        try:
            submission.add_all(sample.jobs)
            submission.finish()
        except InvalidInput as error:
            raise kinds.error_at(sample.place, error.field, error.detail) from None
        required.warnings += [f"{join(*sample.place)}.{warning}" for warning in submission.warnings]
        for name in sorted(submission.named_files.keys() - states):
            required.files.setdefault(name, join(*sample.place))
        for secret in submission.secrets:
            required.secrets.setdefault(secret, join(*sample.place))
    return required


def likely_mistakes(old: Kinds, new: Kinds, required: Requirements) -> Iterator[str]:
    """Warnings about valid definitions under which the fleet would stay busy in vain."""
    for name in sorted((_published(old) - _published(new)) & required.files.keys()):
        yield f"{required.files[name]} uses the files {name!r}, which no job of this definition publishes any more"
    for name, loop in new.loops.items():
        for key in difflib.get_close_matches(ITERATION, loop.until.keys() - {ITERATION}, cutoff=0.8):
            yield f"loops.{name}.until.{key} must be in the last job's result; did you mean `{ITERATION}`?"


def _published(kinds: Kinds) -> set[str]:
    jobs = [schedule.job for schedule in kinds.schedules.values()]
    jobs += [job for loop in kinds.loops.values() for job in loop.jobs]
    of_kinds = {program["publish"] for program in kinds.programs.values() if "publish" in program}
    return of_kinds | {job.publish for job in jobs if job.publish}


def _samples(kinds: Kinds) -> Iterator[_Sample]:
    for name, kind in kinds.by_name.items():
        yield _Sample(("kinds", name), [_job_of_kind(name, kind)])
    for name, schedule in kinds.schedules.items():
        yield _Sample(("schedules", name, "job"), [schedule.job.model_dump(exclude_unset=True)])
    for name, loop in kinds.loops.items():
        yield _Sample(("loops", name), iterations.jobs_of(name, loop, name, WITH_STATE), is_batch=True)


def _job_of_kind(name: str, kind: Kind) -> dict[str, Any]:
    """The populator's first job, or else one with whatever the kind leaves to its submitter."""
    if kind.populate is not None:
        return population.numbered_job(name, kind.populate, 0)
    if kind.command is None or name == "command":
        return {"kind": name, "command": ["true"], "params": kind.params}
    return {"kind": name, "params": dict.fromkeys(kind.placeholders - kind.params.keys(), 1)}
