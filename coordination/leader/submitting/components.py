"""The part of a submission that joins jobs and arrays of one batch into a job with components."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from coordination.errors import InvalidInput
from coordination.jobs.job import JobSpec
from coordination.jobs.lane import as_component
from coordination.jobs.validation import join
from coordination.jobs.values import components, output_paths
from coordination.jobs.values.indexes import parse
from coordination.queue import origins, specs
from coordination.queue.commands import NewJob
from coordination.reads.reader import QueueReader


def link(jobs: list[NewJob], given: Mapping[int, JobSpec]) -> None:
    """Replaces the jobs at the positions in `given` by ones that know each other's ids. Raises InvalidInput."""
    by_first: dict[str, list[int]] = {}
    for n, spec in given.items():
        assert spec.component is not None
        if (first := spec.component.get("of")) is None:
            by_first[f"#{n}"] = [n]
        elif first in by_first:
            by_first[first].append(n)
        else:
            sentence = f"{first[:20]!r} is not an earlier job of this batch that has a `component` without `of`"
            raise InvalidInput(join("jobs", n, "component", "of"), sentence)
    for places in by_first.values():
        try:
            linked = _linked([jobs[n] for n in places], [given[n] for n in places], places)
        except components.BadComponent as error:
            key = {"count": "array", "user": "user", "depends_on": "depends_on"}.get(error.key)
            raise InvalidInput(
                join("jobs", places[error.number], key or f"component.{error.key}"), str(error)
            ) from None
        for n, job in zip(places, linked, strict=True):
            jobs[n] = job


def with_earlier_files(
    jobs: Sequence[NewJob], continued: Mapping[int, Sequence[str]], reader: QueueReader
) -> tuple[tuple[NewJob, ...], list[str]]:
    """The jobs at these positions need the files of the components that they continue, as they would need inputs.
    Also returns warnings."""
    changed = list(jobs)
    said = []
    for n, ids in continued.items():
        job = jobs[n]
        runs = [reader.sources.project_trees(id) for id in ids]
        if not all(any(run.values()) for run in runs):
            field = specs.parsed(job.spec)["component"]
            changed[n] = job._replace(spec=specs.changed(job.spec, {"component": {**field, "continues": []}}))
            said.append(f"{field['name']} starts from the project alone, because its earlier files were deleted")
            continue
        if any(reader.sources.origin_tags(copy) for run in runs for copy in run):
            job = job._replace(spec=specs.changed(job.spec, {origins.INPUT: "."}))
        roots = {root for run in runs for trees in run.values() for root in trees}
        changed[n] = job._replace(files=(*job.files, *sorted(roots)))
    return tuple(changed), said


def warnings(given: Mapping[int, JobSpec]) -> list[str]:
    """On one machine, a forgotten `ports` goes unnoticed."""
    parts = {n: spec.component or {"name": ""} for n, spec in given.items()}
    servers = {(part.get("of", f"#{n}"), part["name"]) for n, part in parts.items() if part.get("ports")}
    needed = ((part.get("of", f"#{n}"), name) for n, part in parts.items() for name in part.get("needs", ()))
    names = dict.fromkeys(name for job, name in needed if (job, name) not in servers)
    return [f"{name} has no `ports`, so `needs` waits only for its start, and forwards nothing" for name in names][:10]


def _linked(jobs: list[NewJob], given: list[JobSpec], places: list[int]) -> list[NewJob]:
    parts = [{**components.DEFAULTS, **(spec.component or {})} for spec in given]
    sizes = [parse(job.array).size if job.array else None for job in jobs]
    components.check(parts, sizes)
    ids = {part["name"]: job.id for part, job in zip(parts, jobs, strict=True)}
    ports = {part["name"]: part["ports"] for part in parts}
    linked = []
    for number, (job, spec, part) in enumerate(zip(jobs, given, parts, strict=True)):
        stored = specs.parsed(job.spec)
        if stored.get("user") != specs.parsed(jobs[0].spec).get("user"):
            raise components.BadComponent(number, "user", "all components of a job have the same owner")
        if {dep.partition(":")[0] for dep in job.depends_on} & {f"#{n}" for n in places}:
            sentence = "components run together, so none can wait for the end of another; use `needs` or `follow`"
            raise components.BadComponent(number, "depends_on", sentence)
        outputs = stored.get("output_paths", [])
        try:
            output_paths.check_inputs(part["follow"], spec.own_cwd, spec.input_paths)
            if followed := components.followed_paths(part["name"], parts):
                where = {"cwd": spec.own_cwd, "inputs": spec.input_paths, "members": sizes[number]}
                outputs = output_paths.resolve([*outputs, *followed], **where)  # type: ignore[arg-type]
        except ValueError as error:
            raise components.BadComponent(number, "follow", str(error)) from None
        part.pop("of", None)
        changes = {
            "component": {**part, "followed": followed, "job": jobs[0].id, "ids": ids},
            "output_paths": outputs or None,
        }
        used = {*part["ports"], *(port for name in part["needs"] for port in ports[name])}
        lane = as_component(job.requires, jobs[0].id, part["name"], used)
        linked.append(job._replace(spec=specs.changed(job.spec, changes), requires=lane))
    return linked
