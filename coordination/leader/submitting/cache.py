"""Leaves the jobs with `cache` out of a submission if an earlier job has the same key (`jobs.cache_keys`).

The key becomes the job's `unique_key`, so the queue itself keeps two concurrent submissions from both creating it. Jobs
are looked up in their order, because the key of each includes the ids that its dependencies have after their lookup.

If an array lacks the results of some members, those run again under their own ids, so later steps and early stopping
still see one array. They get the resources and limits of the new submission, which the user may have raised because of
the failure.

Members that have failed again with the same limits are not retried if the later steps are cached and accept
failures. Otherwise a member that always fails would keep those steps from being reused. The whole array runs again
if no member has a result, if records of members were deleted, or if the step has another kind or group or a
`not_before`.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any

from coordination.errors import Refused
from coordination.job_warnings import JobWarning, Trait, first_of, has
from coordination.jobs import cache_keys
from coordination.jobs.compound_fields import Source
from coordination.jobs.records import Input
from coordination.jobs.values import file_times
from coordination.jobs.values.indexes import parse
from coordination.leader.core import LeaderCore
from coordination.leader.files.lost import LOST
from coordination.leader.proposals import entry_slices
from coordination.leader.sources.awaited_files import passed_on
from coordination.leader.submitting.image_tags import TagChecks
from coordination.migrations import lanes
from coordination.queue import commands as c
from coordination.queue import origins, specs
from coordination.queue.dependencies import renamed, split
from coordination.queue.specs import StoredSpec, parsed
from coordination.reads.cached import CachedJob
from coordination.reads.reader import QueueReader

JsonObject = dict[str, Any]
MOST_WARNINGS = 10


class CacheLookups:
    """The lookups of one submission. `positions` are those of its jobs with `cache`, and `request` is its
    idempotency key."""

    def __init__(self, leader: LeaderCore, jobs: Sequence[c.NewJob], positions: Collection[int], request: str) -> None:
        self._leader, self._jobs, self._positions, self._request = leader, jobs, positions, request
        absences = {root: leader.files.absence(root) for root in leader.files.missing}
        self._lost = {root for root, absence in absences.items() if absence and absence.state == LOST}
        self._instead: dict[str, str] = {}  # the id that a job would have had -> the id that stands for it
        self._first: dict[str, str] = {}  # key -> the job of this submission that is created with it
        self._reused: dict[int, str] = {}  # by position
        self._published: dict[str, Input | None] = {}  # by reused job: the version with its outputs, if it exists
        self._untrusted: set[str] = set()  # the roots of those versions that have `origins.TAG`
        self._retried: dict[str, tuple[CachedJob, c.NewJob]] = {}  # the reused arrays of which members run again
        self._warnings: dict[int, list[str]] = {}  # about reused jobs, by position
        self._passed_over: list[str] = []  # warnings about jobs with results that are not reused, or not published
        self._tags = TagChecks(leader)

    async def remaining(self) -> tuple[c.NewJob, ...]:
        """The jobs to create. Also publishes the outputs of the reused ones, and retries the missing members of
        reused arrays. Raises Refused."""
        remaining, to_publish = [], []
        for n, given in enumerate(self._jobs):
            job = renamed(given, self._instead)
            if n in self._positions:
                spec = parsed(job.spec)
                key = cache_keys.key_of(spec, job.array)
                earlier, is_held = await self._leader.ask(partial(self._look_up, key, job))
                if earlier is not None and (notes := await self._usable(earlier, job, spec)) is not None:
                    self._instead[job.id] = self._reused[n] = earlier.id
                    self._warnings[n] = [*notes, cache_keys.not_compared(spec), await self._not_notified(earlier, spec)]
                    to_publish += [(earlier.id, spec)] if "publish" in spec else []
                    continue
                if self._first.setdefault(key, job.id) != job.id:
                    self._instead[job.id] = self._first[key]
                job = job._replace(unique_key=cache_keys.beside(key, self._first[key]) if is_held else key)
            remaining.append(job)
        for id, spec in to_publish:
            await self._publish(id, spec)
        for earlier, job in self._retried.values():
            await self._retry(earlier, job)
        return tuple(_with_versions(job, self._published, self._untrusted) for job in remaining)

    def response(self, made: Mapping[str, Any]) -> JsonObject:
        """The response to the whole submission, from the queue's response to the `remaining` jobs."""
        # A repeated request finds the jobs that its first copy has created, and gets the response to that copy.
        own = set(made["ids"])
        reused = {n: id for n, id in self._reused.items() if id not in own}
        if len(reused) + len(made["ids"]) != len(self._jobs):
            raise Refused(409, "this request was accepted before, but the cached jobs have changed; use a new key")
        rest = zip(made["ids"], made["created"], strict=True)
        ids, created = zip(
            *((reused[n], False) if n in reused else next(rest) for n in range(len(self._jobs))), strict=True
        )
        response = {"ids": list(ids), "created": list(created), "cached": [n in reused for n in range(len(ids))]}
        if any(job.array for job in self._jobs):
            response["counts"] = [parse(job.array).size if job.array else None for job in self._jobs]
        warnings = [
            f"{id} is reused, but {warning}" for n, id in reused.items() for warning in self._warnings[n] if warning
        ]
        warnings += self._passed_over
        if len(warnings) > MOST_WARNINGS:
            warnings[MOST_WARNINGS:] = [f"there are {len(warnings) - MOST_WARNINGS:,} more such warnings"]
        return {**made, **response, "warnings": [*made.get("warnings", ()), *warnings]}

    def _look_up(self, key: str, job: c.NewJob, reader: QueueReader) -> tuple[CachedJob | None, bool]:
        """The job or array to reuse, and whether an unfinished one holds the key."""
        dependencies = [split(dep)[0] for dep in job.depends_on]
        earlier = reader.cached.newest(key, dependencies, retried=self._retried, lost=self._lost)
        return earlier, bool(reader.holders([key]))

    async def _usable(self, earlier: CachedJob, job: c.NewJob, spec: StoredSpec) -> list[str] | None:
        """Like `_adopt`, but first checks that `earlier` is whole, and that the job's tag still names its image."""
        record = await self._leader.ask(lambda reader: reader.job(earlier.id, history=False))
        if record and record["state"] == "completed" and (dropped := _dropped(record["warning_details"])):
            self._passed_over.append(f"{earlier.id} is not reused: {dropped}")
            return None
        tag = await self._tags.status(earlier, spec)
        if tag.has_moved:
            self._passed_over.append(f"{earlier.id} is not reused, because {spec['image']} now names another image")
            return None
        notes = await self._adopt(earlier, job)
        if notes is not None and tag.problem:
            notes.append(f"it is not known whether the tag {spec['image']} has moved: {tag.problem}")
        return notes

    async def _adopt(self, earlier: CachedJob, job: c.NewJob) -> list[str] | None:
        """Plans the retry of the members that `earlier` lacks. Returns the warnings, or None if it cannot be reused."""
        if not earlier.is_partial or earlier.id in self._retried:
            return []
        if await self._leader.ask(lambda reader: reader.cached.is_answered(self._request)):
            return []  # a repeated request starts nothing
        if self._may_fail(job) and await self._leader.ask(partial(_keeps_failing, earlier, job)):
            return [_stays_failed(earlier)]  # otherwise the later steps could never be reused
        obstacle = await self._leader.ask(partial(_obstacle, earlier, job, self._leader.now_ms()))
        if not obstacle:
            self._retried[earlier.id] = (earlier, job)
            return [_runs_again(earlier, job)]
        if not earlier.is_finished:
            return [f"its failed and cancelled runs are not repeated, because {obstacle}"]
        self._passed_over.append(f"{earlier.id} is incomplete and {obstacle}, so all runs are repeated")
        return None

    def _may_fail(self, array: c.NewJob) -> bool:
        """Whether a later step with `cache` accepts the failure of this array, and no step needs its success."""
        accepted = any(f"{array.id}:ended" in self._jobs[n].depends_on for n in self._positions)
        return accepted and not any(array.id in job.depends_on for job in self._jobs)

    async def _retry(self, earlier: CachedJob, job: c.NewJob) -> None:
        for command in _retries(earlier, job, self._leader.now_ms()):
            if not await self._leader.propose(command):
                problem = "it is being cancelled, or another array of the same step is unfinished"
                raise Refused(409, f"{earlier.id} cannot be completed, because {problem}; submit again later")

    async def _not_notified(self, earlier: CachedJob, spec: StoredSpec) -> str:
        """A warning if the user may wait for a notification that an unfinished job will not send."""
        if (earlier.is_finished and earlier.id not in self._retried) or "notify" not in spec:
            return ""
        record = await self._leader.ask(lambda reader: reader.job(earlier.id) or reader.array_row(earlier.id))
        return "" if record and record["notify"] == spec["notify"] else "it keeps its own `notify`"

    async def _publish(self, id: str, spec: StoredSpec) -> None:
        """Offers the outputs of a reused job as a version of the name, unless the job has yet to do that. A job gives
        a name only one version, so reusing it never undoes an upload or a roll-back."""
        found = await self._leader.ask(partial(_publication, id, spec, self._leader.now_ms()))
        if found is None:
            return
        command, version = found
        newest = await self._leader.ask(lambda reader: reader.files.find(command.name, 0))
        if newest is not None and newest.root == command.root:
            version = version or newest.version
        version = version or (await self._leader.propose(command))["version"]
        stored = await self._leader.ask(lambda reader: reader.files.find(command.name, version)) if version else None
        self._published[id] = stored and stored.as_input()
        self._untrusted.update([command.root] * (origins.TAG in command.tags))
        if stored is None or (newest is not None and newest.version > version):
            state = "is not the newest" if stored else "is gone or withdrawn"
            self._passed_over.append(
                f"{id} is reused and adds no version, although its version of {command.name} {state}"
            )


def _dropped(warnings: Iterable[JobWarning]) -> str:
    """A stored job may have completed although some of its results were dropped."""
    return next((warning["message"] for warning in warnings if has(warning, Trait.DROPS_RESULTS)), "")


def _spoils_publication(warning: JobWarning) -> bool:
    return has(warning, Trait.PARTIAL_OUTPUTS) or bool(warning["fields"].get("links"))


def _publication(id: str, spec: StoredSpec, now_ms: int, reader: QueueReader) -> tuple[c.PutFiles, int] | None:
    """Also returns the version that the job has published itself, or 0. Raises Refused if it cannot publish."""
    name, record = spec["publish"], reader.job(id, history=False)
    if record is None or record["state"] != "completed":
        if record is None or record["publish"] != name:
            raise Refused(
                409, f"the same step is queued or running as {id}, without {name}; wait for it", field="publish"
            )
        return None
    if warning := next(filter(_spoils_publication, record["warning_details"]), None):
        raise Refused(409, f"the same step has run as {id}, and {warning['message']}", field="publish")
    left = next((tree for tree in passed_on(record).values() if tree["files"]), None)
    if left is None:
        raise Refused(409, f"the same step has run as {id}, and left no outputs to publish", field="publish")
    newest = reader.files.find(name, 0)
    kind, copies = (newest.kind, newest.copies) if newest else ("data", 0)
    tags = (f"job-{id}", *reader.sources.origin_tags(id))
    tree = left["root"], left["size"], left["files"]
    times = left.get("times", "")
    command = c.PutFiles(now_ms, name, *tree, kind, tags, copies, 0, **spec["publisher"], numbers_once=True, job=id,
                         times=times, descent=True)  # fmt: skip
    return command, record.get("published", 0) if record["publish"] == name else 0


def _with_versions(job: c.NewJob, published: Mapping[str, Input | None], untrusted: set[str]) -> c.NewJob:
    """Pins the inputs that only reused jobs publish. Raises Refused if such a version is gone."""
    if not published or not job.depends_on:
        return job
    inputs, roots = parsed(job.spec).get("inputs", {}), []
    for path, job_input in inputs.items():
        if (by := job_input.get("published_by")) and all(id in published for id in by):
            if gone := [id for id in by if published[id] is None]:
                problem = f"the step {gone[0]} is reused, but its version of {job_input['name']} is gone or withdrawn"
                raise Refused(409, f"{problem}; to make a new one: p2pctl rerun {gone[0]}", field="inputs")
            inputs[path] = max(filter(None, map(published.get, by)), key=lambda version: version["version"])
            roots += [inputs[path]["root"], *file_times.roots_of([inputs[path]])]
    if not roots:
        return job
    changes: dict[str, Any] = {"inputs": inputs}
    if marked := [path for path, job_input in inputs.items() if job_input.get("root") in untrusted]:
        changes[origins.INPUT] = marked[0]
    return job._replace(spec=specs.changed(job.spec, changes), files=tuple(dict.fromkeys((*job.files, *roots))))


# -- arrays that lack some results -------------------------------------------------------------------------------------


def _obstacle(earlier: CachedJob, job: c.NewJob, now_ms: int, reader: QueueReader) -> str:
    """Why the missing members of `earlier` cannot run as `job` asks, or ""."""
    record = reader.array_row(earlier.id)
    if record is None or earlier.is_pruned:
        return "the records of some runs were deleted"
    if (record["kind"], record["group"]) != (job.kind, job.group):
        return "its missing runs cannot move to another kind or group"
    return "its missing runs cannot wait for `not_before`" if job.not_before_ms > now_ms else ""


def _keeps_failing(earlier: CachedJob, job: c.NewJob, reader: QueueReader) -> bool:
    """Whether `earlier` lacks only members that have failed again after a retry with the settings of `job`."""
    stored = reader.stored.find(earlier.id)
    if stored is None or earlier.unmade or earlier.is_pruned:
        return False
    before, now = (_settings(one._replace(requires=lanes.upgraded(one.requires))) for one in (stored.job, job))
    return before == now and reader.cached.failed_again(earlier.again)


def _retries(earlier: CachedJob, job: c.NewJob, now_ms: int) -> Iterator[c.RetryArray]:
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


def _runs_again(earlier: CachedJob, job: c.NewJob) -> str:
    """Tells the user which members are reused and which are not."""
    parts = [f"only {earlier.kept:,} of {parse(job.array).size:,} runs have results"]
    if earlier.again:
        parts.append(f"{_members(earlier)} will be repeated (failed, cancelled, or outputs gone)")
    if earlier.unmade:
        parts.append(f"{earlier.unmade:,} that never started will run now")
    return "; ".join(parts)


def _stays_failed(earlier: CachedJob) -> str:
    retry = f"p2pctl retry {earlier.again[0]}"
    return f"{_members(earlier)} failed again with these limits and will not run; to try once more: {retry}"


def _members(earlier: CachedJob) -> str:
    return f"run{'s' * (len(earlier.again) > 1)} {first_of([id.rpartition('.')[2] for id in earlier.again])}"


# -- reruns ------------------------------------------------------------------------------------------------------------


def with_rerun_keys(jobs: Sequence[c.NewJob], positions: Iterable[int], reader: QueueReader) -> tuple[c.NewJob, ...]:
    """Lets an unchanged rerun of a step with `cache` replace that step's result. The rerun has no `cache` itself, so
    it always runs. It gets a key under which later lookups find it (`reads.cached`).

    `positions` are those of the jobs that have `rerun_of`, and neither `cache` nor a unique key."""
    keyed = list(jobs)
    for n in positions:
        job = jobs[n]
        stored = reader.stored.find(parsed(job.spec)["rerun_of"])
        key = stored and cache_keys.step_of(stored.job.unique_key)
        if stored and key and _identity(stored.job) == _identity(job):
            keyed[n] = job._replace(unique_key=cache_keys.beside(key, job.id))
    return tuple(keyed)


def _identity(job: c.NewJob) -> str:
    """A key that is the same before and after the job has run. It differs from the step's own key, which has the
    publishers of inputs in place of their content."""
    spec: dict[str, Any] = json.loads(job.spec) | {"cache": True}
    spec["from"] = {
        path: [source.get(name) for name in Source.model_fields] for path, source in spec.get("from", {}).items()
    }
    return cache_keys.key_of(spec, job.array)
