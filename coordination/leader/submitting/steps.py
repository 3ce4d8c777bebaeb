"""The part of a submission that connects jobs through files: `from`, `publish`, and inputs that a dependency publishes.

It rejects what can be known to fail, and marks the jobs that `binding` has to complete later.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from coordination.access.callers import CALLER, Role
from coordination.errors import InvalidInput, not_owner
from coordination.jobs.experiments.metric_patterns import misspelled
from coordination.jobs.experiments.objective import Objective
from coordination.jobs.job import JobSpec
from coordination.jobs.training_loops import name_of
from coordination.jobs.validation import join
from coordination.jobs.values.indexes import parse
from coordination.jobs.values.output_paths import contains
from coordination.jobs.values.sources import MAX_FOLDERS, is_in_place
from coordination.leader.submitting.user_names import check_prefix
from coordination.queue import specs, traits
from coordination.queue.commands import NewJob
from coordination.queue.dependencies import no_job, split
from coordination.queue.specs import parsed
from coordination.reads.reader import QueueReader

MOST_WARNINGS = 10
Publishers = dict[str, frozenset[str]]  # name -> the jobs that will publish it


class PublishingUser(NamedTuple):
    """On whose behalf jobs publish. The fields are those of `commands.PutFiles`."""

    user: str
    only_own: bool


class PipelineSteps:
    """`jobs` is the growing list of the submission's jobs, and `prefix` gives the field of one of them in errors."""

    def __init__(self, jobs: Sequence[NewJob], prefix: Callable[[int], str], publisher: PublishingUser | None) -> None:
        caller = CALLER.get()
        self._jobs, self._prefix = jobs, prefix
        self._publisher = publisher or PublishingUser(caller.owner, caller.role < Role.ADMIN)
        self.warnings: list[str] = []
        # All of these are by the position of the job.
        self._sources: dict[int, dict[str, dict[str, Any]]] = {}
        self._services: dict[int, set[str]] = {}  # its sources that are services, as it names them
        self._names: dict[int, str] = {}  # what it publishes
        self._unversioned: dict[int, dict[str, str]] = {}  # its inputs that a dependency might publish, by path
        self.awaited: dict[int, dict[str, dict[str, Any]]] = {}  # those that a dependency does publish, as stored

    def __bool__(self) -> bool:
        """Whether `check` has anything to do."""
        return bool(self._sources or self._names or self._unversioned)

    @property
    def published(self) -> set[str]:
        """The names that the jobs publish."""
        return set(self._names.values())

    def published_by(self, n: int) -> str:
        """The name that the job at this position publishes, or ""."""
        return self._names.get(n, "")

    def add(self, spec: JobSpec, carried: dict[str, Any]) -> None:
        """Notes the next job, and completes the fields that will be stored for it."""
        n = len(self._jobs)
        if spec.sources:
            carried["from"] = self._sources[n] = spec.sources
        if spec.publish is not None:
            self._names[n], carried["publisher"] = spec.publish, self._publisher._asdict()
        if spec.inputs and (spec.depends_on or spec.sources):
            self._unversioned[n] = {path: name for path, name in spec.inputs.items() if not {"@", ":"} & set(name)}

    def check(self, reader: QueueReader) -> None:
        """Fills `awaited` and `warnings`. Raises InvalidInput, or Refused (403) for a name of another user."""
        for n, name in self._names.items():
            self._check_owner(reader, name, join(self._prefix(n), "publish"))
        self.check_within_batch()
        for n, path, source, field in self._each_source():
            if not source["job"].startswith("#"):
                _check_source(path, source, field, *_size_and_outputs(reader, source["job"], field))
            if self._is_service(reader, source["job"]):
                self._services.setdefault(n, set()).add(source["job"])
            if "best" in source and len(self.warnings) < MOST_WARNINGS:
                self._check_metric(reader, source, join(self._prefix(n), "from", path, "best"))
        if self._unversioned and (self._names or reader.sources.any_publishes()):
            self._find_publishers(reader)

    def check_within_batch(self) -> None:
        """The part of `check` that needs no queue. Raises InvalidInput."""
        for _, path, source, field in self._each_source():
            if (at := self._in_batch(source["job"])) is not None:
                job = self._jobs[at]
                size = parse(job.array).size if job.array else 0
                _check_source(path, source, field, size, parsed(job.spec).get("output_paths", []))
            elif source["job"].startswith("#"):
                raise InvalidInput(field, f"{source['job'][:20]!r} is not a job of this batch")

    def _each_source(self) -> Iterator[tuple[int, str, Mapping[str, Any], str]]:
        """Yields the position of a job, a path of its `from`, the source, and the field for errors."""
        for n, sources in self._sources.items():
            field = join(self._prefix(n), "from")
            for path, source in sources.items():
                yield n, path, source, field if is_in_place(path) else join(field, path)

    def _check_owner(self, reader: QueueReader, name: str, field: str) -> None:
        if not self._publisher.only_own:
            return
        if name.startswith(name_of("")):
            raise not_owner(f"the state of a training loop ({name})", None, field=field)
        owner = reader.files.users_of([name]).get(name, "")
        if reader.files.find(name, 0) is None:
            check_prefix(reader, name, self._publisher.user, field=field)
        elif owner != self._publisher.user:
            raise not_owner(f"the name {name}", owner, field=field)

    def _is_service(self, reader: QueueReader, job: str) -> bool:
        if (at := self._in_batch(job)) is not None:
            return traits.is_service(self._jobs[at].max_attempts)
        return reader.sources.is_service(job)

    def _check_metric(self, reader: QueueReader, source: Mapping[str, Any], field: str) -> None:
        if (at := self._in_batch(source["job"])) is not None:
            patterns = list(parsed(self._jobs[at].spec).get("metrics", ()))
        else:
            patterns = reader.sources.patterns(source["job"])
        self.warnings += misspelled(field, Objective.parse(source["best"]).metric, patterns)

    def _in_batch(self, dep: str) -> int | None:
        """The position of the job that ``#n`` names."""
        is_number = dep.startswith("#") and dep[1:].isascii() and dep[1:].isdigit()
        return int(dep[1:]) if is_number and int(dep[1:]) < len(self._jobs) else None

    def _find_publishers(self, reader: QueueReader) -> None:
        """Follows dependencies through all jobs that have not completed, and takes the nearest publishers of a name."""
        names = {name for inputs in self._unversioned.values() for name in inputs.values()}
        upstream: dict[str, Publishers] = {}  # by job, including what it publishes itself
        for n, inputs in self._unversioned.items():
            todo = [(f"#{n}", False)]
            while todo:  # depth first, without recursion, because a chain may be long
                job, is_expanded = todo.pop()
                if job in upstream and not is_expanded:
                    continue
                id, name, deps = self._step(reader, job)
                if is_expanded:
                    own = {name: frozenset([id])} if name in names else {}
                    upstream[job] = _merged([upstream[dep] for dep in deps]) | own
                else:
                    upstream[job] = {}
                    todo += [(job, True), *((dep, False) for dep in deps)]
            found = _merged([upstream[dep] for dep in self._step(reader, f"#{n}")[2]])
            if awaited := {path: name for path, name in inputs.items() if name in found}:
                self.awaited[n] = {
                    path: {"name": name, "version": 0, "published_by": sorted(found[name])}
                    for path, name in awaited.items()
                }

    def _step(self, reader: QueueReader, job: str) -> tuple[str, str, list[str]]:
        """A job's id, the name that it has yet to publish, and its dependencies."""
        if (at := self._in_batch(job)) is not None:
            job, name, deps = self._jobs[at].id, self._names.get(at, ""), list(self._jobs[at].depends_on)
        else:
            name, deps = reader.sources.unfinished_step(job)
        return job, name, [split(dep)[0] for dep in deps]

    def gated(self, jobs: list[NewJob]) -> set[int]:
        """Replaces the jobs that await files by ones whose specs say so, and returns their positions."""
        positions = self._sources.keys() | self.awaited.keys()
        for n in positions:
            sources = {
                path: {**source, "job": self._id(source["job"])} for path, source in self._sources.get(n, {}).items()
            }
            ids = {source["job"] for source in sources.values()}
            ids.update(id for awaited in self.awaited.get(n, {}).values() for id in awaited["published_by"])
            changes = {"from": sources or None, specs.AWAITS: sorted(ids)}
            jobs[n] = jobs[n]._replace(spec=specs.changed(jobs[n].spec, changes))
        for n, named in self._services.items():  # a service never completes
            depends_on = (f"{dep}:ended" if dep in named else dep for dep in jobs[n].depends_on)
            jobs[n] = jobs[n]._replace(depends_on=tuple(dict.fromkeys(depends_on)))
        return positions

    def _id(self, job: str) -> str:
        return job if (at := self._in_batch(job)) is None else self._jobs[at].id


def _merged(parts: Sequence[Publishers]) -> Publishers:
    merged: Publishers = {}
    for part in parts:
        for name, ids in part.items():
            merged[name] = merged.get(name, frozenset()) | ids
    return merged


def _size_and_outputs(reader: QueueReader, job: str, field: str) -> tuple[int, Sequence[str]]:
    """Of a source in the queue. The size is that of its array, or 0. Raises InvalidInput."""
    if (record := reader.array_row(job) or reader.job(job, history=False)) is None:
        to_come = reader.member_to_come(job)
        raise InvalidInput(field, no_job(job, to_come["array"]["id"] if to_come else None))
    return record["count"] if "counts" in record else 0, record["output_paths"]


def _check_source(path: str, source: Mapping[str, Any], field: str, size: int, outputs: Sequence[str]) -> None:
    if "best" in source and not size:
        raise InvalidInput(field, "best chooses a run of an array, but the source is a single job")
    if "best" not in source and size > MAX_FOLDERS:
        raise InvalidInput(
            field, f"the array has {size:,} runs, and the limit is {MAX_FOLDERS:,}; take only the best one"
        )
    if size and "best" not in source:
        if is_in_place(path):
            raise InvalidInput(
                field, "the runs of an array would overwrite each other at '.'; name a folder, or take the best"
            )
    elif not is_in_place(path) and (
        output := next((declared for declared in outputs if contains(path, declared)), None)
    ):
        raise InvalidInput(
            field,
            f"the source's output {output[:80]!r} would arrive at {f'{path}/{output}'[:160]!r}; "
            f"use the path '.' to get it at {output[:80]!r}, or a folder with another name",
        )
