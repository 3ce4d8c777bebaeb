"""Builds the jobs that a definition would submit, so that a mistake is reported now and not at night. Blocks."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import filterfalse
from typing import Any, NamedTuple

from config.typed import Place, join
from coordination.errors import InvalidInput
from coordination.jobs import instances
from coordination.jobs.grids import names_in
from coordination.jobs.job import JobSpec
from coordination.jobs.kinds import Kind, Kinds
from coordination.jobs.series import Submitter
from coordination.jobs.shell.params import kept_as_text
from coordination.jobs.training_loops import name_of
from coordination.jobs.values import choices
from coordination.leader.auto_submit import iterations, population
from coordination.leader.submitting.flows import Flow, flows_of
from coordination.leader.submitting.submission import Submission
from coordination.leader.voters import UPGRADED, Voters

ANY_ROOT = "0" * 64
MAX_SERIES = 10_000  # of a new definition; each takes a job to check, and 20 lines can describe a million
WITH_STATE = iterations.LoopProgress(version=1)  # of a loop after its first iteration


@dataclass
class Requirements:
    """What the jobs of a definition need from the cluster. Each maps to the first part of the file that needs it."""

    files: dict[str, str] = field(default_factory=dict)
    secrets: dict[tuple[str | None, str], str] = field(default_factory=dict)  # see `job_secrets.Wanted`
    warnings: list[str] = field(default_factory=list)  # that a submitter of these jobs would get
    flows: list[Flow] = field(default_factory=list)


class _Sample(NamedTuple):
    place: Place
    jobs: list[dict[str, Any]]
    is_batch: bool = False
    by: Submitter = "recurring"
    has_real_names: bool = True  # false if they are filled in with made-up params


def check(kinds: Kinds, now_ms: int, voters: Voters = UPGRADED, *, rejects_mistakes: bool = False) -> Requirements:
    """Raises InvalidInput with the file's line, and Refused if `voters` could not read it. The folders need not have
    been uploaded."""
    kinds = kinds.with_folders({folder: {"working_dir": ANY_ROOT} for folder in kinds.named_folders} | kinds.folders)
    if not voters.are_upgraded and (form := next(_new_forms(kinds), None)):
        voters.require_upgrade(form)
    if rejects_mistakes:
        _check_series(kinds)
    _check_varied(kinds)
    required = Requirements()
    states = {f"{name_of(loop)}@{WITH_STATE.version}" for loop in kinds.loops}
    for sample in _samples(kinds):
        submission = Submission(
            kinds, now_ms, batch=sample.is_batch, by=sample.by, voters=voters, rejects_mistakes=rejects_mistakes
        )
        try:
            submission.add_all(sample.jobs)
            submission.finish()
        except InvalidInput as error:
            raise kinds.error_at(sample.place, error.field, error.detail) from None
        required.warnings += [f"{join(*sample.place)}.{warning}" for warning in submission.warnings]
        try:
            submission.steps.check_within_batch()
        except InvalidInput as error:
            if rejects_mistakes:
                raise kinds.error_at(sample.place, error.field, error.detail) from None
            required.warnings.append(f"{join(*sample.place)} cannot be submitted: {error}")
        pinned = filterfalse(choices.is_late, submission.named_files.keys() - states)
        for name in sorted(pinned) if sample.has_real_names else ():
            required.files.setdefault(name, join(*sample.place))
        for secret in submission.secrets:
            required.secrets.setdefault(secret, join(*sample.place))
    required.warnings = list(dict.fromkeys(required.warnings))
    required.flows = flows_of(kinds)
    return required


def likely_mistakes(old: Kinds, required: Requirements) -> Iterator[str]:
    """Warnings about valid definitions under which the fleet would stay busy in vain."""
    abandoned = _published(old) - {flow.publishes for flow in required.flows}
    for flow in required.flows:
        for name in sorted(abandoned.intersection(reading.name for reading in flow.readings)):
            abandoned.remove(name)
            yield f"{join(*flow.place)} uses the files {name!r}, which no job of this definition publishes any more"


def _published(kinds: Kinds) -> set[str]:
    try:
        return {flow.publishes for flow in flows_of(kinds)}
    except (InvalidInput, ValueError):  # a node's own file need not have passed `check`
        return set()


def _new_forms(kinds: Kinds) -> Iterator[str]:
    """What a leader of 0.6.0 could not read, or would take literally."""
    for name, kind in kinds.by_name.items():
        if kind.populate is not None and isinstance(kind.populate.vary, list):
            yield f"a list in kinds.{name}.populate.vary"
        if kind.service or kind.follow:
            yield f"`service` or `follow` in kinds.{name}"
        if kind.params_of_folder or kind.words_of_texts & (kind.placeholders | kind.declared_params):
            yield f"a param in the `env`, `name` or `working_dir` of kinds.{name}"
    jobs = [(f"schedules.{name}", schedule.job) for name, schedule in kinds.schedules.items()]
    jobs += [(f"loops.{name}", job) for name, loop in kinds.loops.items() for job in loop.jobs]
    yield from (f"a param in the `env` or `name` of {place}" for place, job in jobs if _fills_texts(job, kinds))


def _fills_texts(job: JobSpec, kinds: Kinds) -> bool:
    kind = kinds.by_name[kinds.canonical(job.kind)] if job.kind in kinds.names else Kind()
    words = names_in(" ".join([*job.env.values(), job.name or ""])) | kind.words_of_texts
    return not words.isdisjoint([*job.params, *kind.params])


def _check_series(kinds: Kinds) -> None:
    total = 0
    for name, kind in kinds.by_name.items():
        total += len(kind.combinations(kind.params_of_names))
        if total > MAX_SERIES:
            problem = f"the file has more than {MAX_SERIES:,} kinds, counting each variant with its own names of files"
            raise kinds.error_at(("kinds", name), "", problem)


def _check_varied(kinds: Kinds) -> None:
    """The samples have only some of the values of `vary`, but each must stay text in the kind's command."""
    for name, kind in kinds.by_name.items():
        if kind.populate is not None and kind.command is not None:
            try:
                kept_as_text(kind.command, kind.variants.texts())
            except InvalidInput as error:
                field = error.field.replace("params.", "populate.vary.", 1)
                raise kinds.error_at(("kinds", name), field, error.detail) from None


def _samples(kinds: Kinds) -> Iterator[_Sample]:
    for name, kind in kinds.by_name.items():
        by: Submitter = "user" if kind.populate is None else "populator"
        has_real_names = kind.populate is not None or not kind.params_of_names
        for job in _jobs_of_kind(name, kind):
            yield _Sample(("kinds", name), [job], by=by, has_real_names=has_real_names)
    for name, schedule in kinds.schedules.items():
        yield _Sample(("schedules", name, "job"), [schedule.job.model_dump(exclude_unset=True)])
    for name, loop in kinds.loops.items():
        yield _Sample(("loops", name), iterations.jobs_of(name, loop, name, WITH_STATE), is_batch=True)


def _jobs_of_kind(name: str, kind: Kind) -> list[dict[str, Any]]:
    """The populator's jobs, as far as their names differ, or else one with what the kind leaves to its submitter."""
    if kind.populate is not None:
        jobs = [population.job_of(name, kind, params, 0) for params in kind.combinations(kind.params_of_names)]
        return [job | {instances.KEY: instances.PREFIX} for job in jobs] if kind.service else jobs
    if kind.command is None or name == "command":
        return [{"kind": name, "command": ["true"], "params": dict.fromkeys(kind.params_of_names, 1) | kind.params}]
    return [{"kind": name, "params": dict.fromkeys(kind.placeholders - kind.params.keys(), 1)}]
