"""Turns the body of ``POST /jobs`` into the jobs of a Submit command. Pure except for the random ids.

This module checks that a submission is well formed. `state_machine` makes the checks that need the queue, such as
whether a dependency exists or a unique key is taken, when it applies the command.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Mapping
from functools import cached_property, partial
from types import MappingProxyType
from typing import Any, NamedTuple

from config import json_text
from coordination.errors import InvalidInput
from coordination.jobs import definition_digests, fields, instances, provenance
from coordination.jobs.experiments import halving
from coordination.jobs.features import needed_by
from coordination.jobs.field_types import exit_codes
from coordination.jobs.grids import fill, names_in
from coordination.jobs.ids import new_ids
from coordination.jobs.job import JobSpec, check_directions
from coordination.jobs.job_texts import JobTexts
from coordination.jobs.kinds import RETRY_FIELDS, Kind, Kinds
from coordination.jobs.lane import (
    ONE_CPU,
    LaneKey,
    as_instance,
    beside_files,
    environment_tag,
    lane_text,
    url_tag,
    with_features,
    with_secrets,
)
from coordination.jobs.limits import IDLE_SECONDS, MAX_BATCH_JOBS, MAX_JOB_BYTES
from coordination.jobs.merging import merged
from coordination.jobs.names import NameIndex
from coordination.jobs.series import MARK, Submitter
from coordination.jobs.spelling import RECURRING
from coordination.jobs.validation import join, validated
from coordination.jobs.values import kept_paths, links, output_paths, resume_arguments, services, sources
from coordination.jobs.values.image_paths import follows_docker
from coordination.jobs.values.indexes import MAX_ARRAY_BYTES, PLACEHOLDER, parse
from coordination.leader.submitting import components, named_files
from coordination.leader.submitting.grid_jobs import GridJob
from coordination.leader.submitting.named_files import Found
from coordination.leader.submitting.similar_jobs import OWN, Pattern, pattern_of
from coordination.leader.submitting.steps import PipelineSteps, PublishingUser
from coordination.leader.submitting.user_names import SharedService
from coordination.leader.submitting.validator import check_filled, check_size
from coordination.leader.voters import UPGRADED, Voters
from coordination.queue.commands import Needs, NewJob

LISTED = 10  # a list of at least this many dependencies is stored once for all jobs that share it
MOST_TAGGED = 100  # lanes per request that differ only in their tags; further jobs prefer no node
MOST_WARNINGS = 10
ID_BYTES = 24  # the size of one id in a JSON list


class Precedent(NamedTuple):
    """A job that a later request may copy (see `similar_jobs`), and the other inputs from which it was built."""

    pattern: Pattern
    given: tuple[object, ...]


class Submission:
    """The jobs of one request. Call `add` for each body, then `finish`."""

    def __init__(
        self,
        kinds: Kinds,
        now_ms: int,
        *,
        batch: bool,
        env: Mapping[str, str] | None = None,
        nodes: Iterable[str] = (),
        user: str | None = None,
        publisher: PublishingUser | None = None,
        indirect: bool = False,
        by: Submitter = "user",
        definition_version: int = 0,
        voters: Voters = UPGRADED,
        rejects_mistakes: bool = True,
    ) -> None:
        """`env` and `user` are defaults for jobs that do not set them. `nodes` has the names of the known nodes.
        `publisher` is by default the caller. `indirect` is whether a job or a schedule submits. `by` decides whether
        the jobs are part of their kinds' series. `definition_version` is that of the applied `kinds`, for the jobs'
        records. Until the `voters` are upgraded, a job with a new field is rejected. Without `rejects_mistakes`, a
        missing direction is a warning, which is only for checking a stored definition."""
        self._rejects_mistakes = rejects_mistakes
        self._by, self._definition_version = by, definition_version
        self._user, self._indirect, self._voters = user, indirect, voters
        self._nodes = nodes
        self._kinds = kinds
        self._env = dict(env or {})
        self._now_ms = now_ms
        self._batch = batch
        self._jobs: list[NewJob] = []
        # A method would form a cycle with `steps`, and keep the jobs in memory until a full garbage collection.
        self._prefix = partial(_field_prefix, batch=batch)
        self.steps = PipelineSteps(self._jobs, self._prefix, publisher)
        self._named: dict[tuple[str, ...], tuple[str, ...]] = {}  # one shared copy of each list of dependencies
        self._ids_ahead: list[str] = []
        self._inputs: dict[int, dict[str, str]] = {}  # position of a job -> its inputs, by path
        self._triggered: set[int] = set()  # positions
        self.secrets: dict[tuple[str | None, str], str] = {}  # see `job_secrets.Wanted`
        self.notify: dict[tuple[str | None, tuple[str, ...]], None] = {}  # the distinct (user, `notify`)
        self.warnings: dict[str, None] = {}  # an ordered set
        self.service_keys: set[str] = set()
        self.awaited_by_services: set[str] = set()  # inputs, as they were written
        self.shares: list[SharedService] = []
        self.with_cache: set[int] = set()  # positions
        self.reruns: set[int] = set()  # positions of the jobs that may replace a cached result
        self.originals: dict[int, str] = {}  # the `rerun_of` of jobs, by position
        self.continued: dict[int, list[str]] = {}  # the `continues` of components, by position
        self._components: dict[int, JobSpec] = {}  # by position
        self._pattern: Pattern | None = None  # the job before this one
        self._lanes: dict[tuple[Any, ...], str] = {}  # texts of lanes: most jobs of a batch have one in common
        self._tagged: dict[tuple[str, ...], str] = {}  # the same with tags, by the plain text and the tags

    def follow(self, precedent: Precedent | None) -> None:
        """Lets the first job be copied from the previous request, because a shell loop submits jobs one at a time."""
        if precedent is not None and precedent.given == self._given:
            self._pattern = precedent.pattern

    @property
    def precedent(self) -> Precedent | None:
        """For `follow`."""
        if self._pattern is None or not self._pattern.lasts:
            return None
        return Precedent(self._pattern, self._given)

    @property
    def _given(self) -> tuple[object, ...]:
        definition = (self._kinds, self._definition_version)
        return *definition, self._env, self._user, self._indirect, self._by, self._voters

    def _new_id(self) -> str:
        """Generates ids in growing batches. One system call per id would be a quarter of the leader's time per job."""
        if not self._ids_ahead:
            self._ids_ahead = new_ids(self._now_ms, min(max(len(self._jobs), 1), 512))
        return self._ids_ahead.pop()

    @cached_property
    def _known_nodes(self) -> NameIndex:
        return NameIndex(self._nodes)

    @property
    def named_files(self) -> dict[str, str]:
        """The file names among the inputs, as they were written. Each maps to a field that uses it."""
        found: dict[str, str] = {}
        for n, inputs in self._inputs.items():
            for path, name in inputs.items():
                if "://" not in name and path not in self.steps.awaited.get(n, ()):
                    found.setdefault(name, join(self._prefix(n), "inputs", path))
        return found

    @property
    def expected_names(self) -> set[str]:
        """The names that may have no version yet, because these jobs publish them. The names that the populator reads
        were checked when their definition was applied."""
        if self._by == "populator" and self._definition_version:
            return {text.partition("@")[0] for text in self.named_files}
        return self.steps.published

    @property
    def has_links(self) -> bool:
        """Whether `finish` has dependencies, inputs or components to resolve."""
        return bool(self._inputs or self._components) or any(self._named)

    def add_all(self, bodies: Iterable[Any]) -> None:
        for body in bodies:
            self.add(body)

    def add(self, body: Any) -> None:
        """Validates one job. Raises Refused, and InvalidInput with a field that starts with ``jobs[n]`` in a batch."""
        n = len(self._jobs)
        if n >= MAX_BATCH_JOBS:
            raise InvalidInput("jobs", f"at most {MAX_BATCH_JOBS} jobs per batch")
        instance = body.get(instances.KEY) if self._by == "populator" else None
        try:
            if instance is not None:
                body = {field: value for field, value in body.items() if field != instances.KEY}
            body = self._kinds.with_program(body, self._warn)
        except InvalidInput as error:
            raise InvalidInput(join(self._prefix(n), error.field), error.detail) from None
        if self._pattern is not None and type(body) is dict:
            alike = self._pattern.with_own(body, self._new_id)
            if alike is not None:
                self._jobs.append(alike)
                return
        check_size(body, self._prefix(n))
        spec = validated(JobSpec, body, prefix=self._prefix(n), context={"now": self._now_ms / 1000})
        try:
            self._jobs.append(self._resolve(spec, instance))
        except InvalidInput as error:
            raise InvalidInput(join(self._prefix(n), error.field), error.detail) from None
        if spec.rerun_of:
            self.originals[n] = spec.rerun_of
        if spec.component is not None:
            if not self._batch:
                raise InvalidInput("component", "the components of a job are submitted as one batch")
            self._components[n] = spec
            if "continues" in spec.component:
                self.continued[n] = spec.component["continues"]
        elif spec.cache:
            self.with_cache.add(n)
        elif spec.rerun_of and self._jobs[-1].unique_key is None:
            self.reruns.add(n)
        self._pattern = pattern_of(body, spec, self._jobs[-1])

    def _warn(self, warnings: list[str]) -> None:
        for warning in warnings:
            is_full = len(self.warnings) >= MOST_WARNINGS
            text = f"{self._prefix(len(self._jobs))}.{warning}" if self._batch else warning
            self.warnings["more jobs of the batch have warnings" if is_full else text] = None

    def _check_directions(self, spec: JobSpec) -> None:
        try:
            check_directions(spec)
        except InvalidInput as error:
            if self._rejects_mistakes:
                raise
            self._warn([f"{error.field}: {error.detail}; until then, its jobs are rejected"])

    def _resolve(self, spec: JobSpec, instance: str | None) -> NewJob:
        """`instance` is the unique key of an instance of a service kind."""
        self._check_directions(spec)
        kinds = self._kinds
        name = kinds.canonical(spec.kind)
        kind = kinds.by_name[name]
        if spec.inputs or spec.follow or spec.publish is not None:
            spec = named_files.with_params(spec, kind)
            self._warn(named_files.about_rerun(spec, kind))
        keeps_nothing = kept_paths.NONE in spec.outputs
        if keeps_nothing:
            spec = _without_outputs(spec)
        grid = GridJob(spec, kinds, name) if spec.grid is not None else None
        spec = spec if grid is None else grid.spec
        if spec.params or kind.params:
            texts = {key: text for key, text in kind.param_texts(spec.params).items() if key.isidentifier()}
            check_filled([*(spec.command or kind.command or ()), *spec.outputs, *spec.resume_with], texts, "params")
        timeout = spec.timeout_seconds if spec.timeout_seconds is not None else kinds.timeout_seconds(name)
        values = vars(spec) | {key: getattr(kind, key) for key in fields.KIND_DEFAULTS if getattr(spec, key) is None}
        requires = values["requires"]
        if not self._voters.are_upgraded:
            given = spec.model_fields_set | (kind.model_fields_set & fields.KIND_DEFAULTS.keys())
            self._voters.check_fields(given, requires.model_fields_set)
        values["user"] = spec.user or self._user or None
        if spec.service:
            timeout = spec.timeout_seconds
            values["max_attempts"] = services.UNLIMITED
            if spec.publish is not None:
                self._voters.require_upgrade("a service with `publish`")
            if instance:
                self._voters.require_upgrade("a kind that is a service")
        elif spec.interactive:
            idle = IDLE_SECONDS if spec.idle_seconds is None else spec.idle_seconds
            values |= {"max_attempts": 1, "preemptible": bool(spec.preemptible), "idle_seconds": idle}
        if "on_hang" not in spec.model_fields_set:
            values["on_hang"] = fields.default_on_hang(values)
        values["env"] = merged({"env": self._env | kind.env}, {"env": spec.env, "secrets": spec.secrets})["env"]
        values["command"] = kinds.command(spec, name) if grid is None else grid.command(values["env"])
        template = _fill_texts(values, spec, kind, grid.names if grid else ()) if spec.params or kind.params else {}
        if spec.service:
            values["unique_key"] = self._service_key(values, instance)
        self._warn(kinds.about_folder_of_rerun(spec, name))
        self._warn(kinds.command_warnings(spec, name, grid.names if grid else ()))
        if spec.stop_early is not None:
            self._warn(halving.warnings(spec.stop_early, spec.metrics))
        if spec.share:
            self.shares.append(
                SharedService(join(self._prefix(len(self._jobs)), "share"), spec.share, values["command"])
            )
        if spec.notify:
            self.notify[values["user"], tuple(spec.notify)] = None
        for variable, secret in spec.secrets.items():
            self.secrets.setdefault((values["user"], secret), join(self._prefix(len(self._jobs)), "secrets", variable))
        if grid is not None:
            values["outputs"] = grid.outputs()
            self._warn(grid.warnings)
        elif spec.outputs:
            values["outputs"] = self._output_paths(spec, name)
        if spec.resume_with:
            values["resume_with"] = self._resume_with(spec, name, values, grid.first_run if grid else {})
        if spec.links:
            _check_links(spec, values["outputs"])
        carried = {key: values[key] for key in OWN if values[key] is not None} | fields.to_store(values)
        features = needed_by({**carried, "requires": vars(requires)})
        carried["grace_seconds"] = values["grace_seconds"]  # even the default, because `cache` compares specs
        carried["given"] = _given_retry_fields(spec, kind)
        if "cuda_devices" in spec.model_fields_set:  # a job that has chosen UUIDs is never switched to indexes
            carried["cuda_devices"] = spec.cuda_devices
        if grid is not None:
            carried |= grid.stored
        else:
            template |= provenance.template_of(spec, values)
        if seed := kind.populate.seed_param if instance and kind.populate else None:
            template = self._with_open_seed(template, spec, name, seed)
        if template:
            carried[provenance.TEMPLATE] = template
        if self._indirect:
            carried[provenance.INDIRECT] = True
        if self._by != "user":
            carried[RECURRING] = True
        if self._voters.are_upgraded and (keeps_nothing or self._keeps_written(spec, values["command"])):
            carried[kept_paths.KEPT] = kept_paths.NONE if keeps_nothing else kept_paths.WRITTEN
        if self._definition_version and (name != "command" or self._by != "user") and not spec.rerun_of:
            carried[provenance.DEFINITION_VERSION] = self._definition_version
        if mark := named_files.mark_of(spec, name, kind, self._by):
            if mark["by"] == "populator":
                mark["definition"] = definition_digests.of_kind(self._kinds, name)
            if seed:
                mark["seed"] = seed
            carried[MARK] = mark
            if "after" in mark:
                values["unique_key"] = kind.series(name, spec.params).unique_key
                self._triggered.add(len(self._jobs))
        self.steps.add(spec, carried)
        if carried.pop("inputs", None):  # `finish` adds them, with their versions
            self._inputs[len(self._jobs)] = spec.inputs
            if spec.service:
                self.awaited_by_services.update(services.awaited(spec.inputs.values(), spec.publish))
        # The nodes of a Slurm script are idle whenever its steps run elsewhere, which must not count as being stuck.
        if spec.timeout_seconds is not None or (spec.slurm is not None and spec.nodes > 1):
            carried["own_limit"] = True
        timeout_ms = max(round(timeout * 1000), 1) if timeout is not None else 0  # 0 means: none
        bound_ms = timeout_ms + round(carried["grace_seconds"] * 1000) if timeout_ms else 0
        key = LaneKey(spec.group, name, bound_ms, values["preemptible"], values["user"] or "")
        secrets = frozenset(spec.secrets.values())
        same = (*key, spec.nodes, features, secrets, *requires.amounts())
        shape = self._lanes.get(same)
        if shape is None:
            demands = requires.demands()
            if requires.node is not None:
                demands["node"] = self._known_nodes[requires.node]
            if requires.not_nodes:
                demands["not_nodes"] = sorted({self._known_nodes[name] for name in requires.not_nodes})
            text = lane_text(demands, key, nodes=spec.nodes, prefer=kind.prefer)
            shape = self._lanes[same] = with_secrets(with_features(text, features), secrets)
        if spec.working_dir is not None or spec.inputs:
            shape = self._with_tags(shape, values)
        if instance:
            shape = as_instance(shape, kind.series(name, spec.params).key)
        # A jobs.yaml may spell out the default for the kind `command`, which is no request for one CPU.
        is_asked = (spec.requires is not None or name != "command") and "cpus" in requires.model_fields_set
        if is_asked and requires.cpus == 1 and spec.slurm is None:
            carried[ONE_CPU] = True
        encoded = json_text.compact(carried) if spec.slurm is None else _with_script(carried)
        named = sources.dependencies(spec.depends_on, carried.get("from", {}).values())
        size = len(encoded) + ID_BYTES * len(named)
        if size > MAX_JOB_BYTES:
            field = "" if grid is None else "grid"
            raise InvalidInput(field, f"a job is at most {MAX_JOB_BYTES >> 20} MiB; this one has {size:,} bytes")
        if spec.array is not None:
            members = parse(spec.array).size
            size = size if grid is None else grid.member_bytes(carried)
            if members * size > MAX_ARRAY_BYTES:
                raise InvalidInput(
                    "array" if grid is None else "grid",
                    f"each of {members} runs may have at most {MAX_ARRAY_BYTES // members} bytes, but has {size}: "
                    "put long data into a file that they read",
                )
        return NewJob(
            id=self._new_id(),
            kind=name,
            group=spec.group,
            priority=values["priority"],
            requires=shape,
            max_attempts=values["max_attempts"],
            backoff_ms=round(values["retry_backoff_seconds"] * 1000),
            timeout_ms=timeout_ms,
            not_before_ms=round(spec.not_before * 1000) if spec.not_before is not None else 0,
            unique_key=values["unique_key"],
            depends_on=self._named.setdefault(named, named),
            spec=encoded,
            no_retry=exit_codes(values["no_retry_exit_codes"]),
            array=spec.array or "",
            files=tuple(filter(None, (spec.working_dir, spec.project))),
        )

    def _keeps_written(self, spec: JobSpec, command: list[str]) -> bool:
        """A person does not know in advance what they will write, so an interactive job's outputs are no limit."""
        has_files = spec.working_dir or spec.inputs or spec.sources or follows_docker(spec.image_mode)
        if not has_files or self._by != "user" or (spec.outputs and not spec.interactive):
            return False
        return not (output_paths.is_on_host(spec.own_cwd or "") or kept_paths.is_call(command))

    def _with_open_seed(self, template: dict[str, Any], spec: JobSpec, name: str, seed: str) -> dict[str, Any]:
        """The template of an instance. It has all params but the seed filled in, so that the queue can do the rest."""
        kind = self._kinds.by_name[name]
        unseeded = spec.model_copy(update={"params": spec.params | {seed: f"{{{seed}}}"}})
        env = {key: text for key, text in JobTexts(unseeded, kind).env(kind.env).items() if seed in names_in(text)}
        texts = template.get(provenance.TEXTS, {})
        return template | {
            "command": self._kinds.command(unseeded, name, {seed: ["1"]}),
            "outputs": output_paths.outermost(self._kinds.filled(spec.outputs, unseeded, name)),
            "resume_with": self._kinds.filled(spec.resume_with, unseeded, name),
            provenance.TEXTS: texts | {"env": env},
        }

    def _service_key(self, values: Mapping[str, Any], instance: str | None) -> str:
        if not services.NAME.fullmatch(values["name"] or ""):
            raise InvalidInput("name", services.NAME_RULE)
        if instance:
            return instance
        key = services.key_of(values["user"], values["name"])
        if key in self.service_keys:
            raise InvalidInput("name", f"an earlier job of this batch is already the service {values['name']}")
        self.service_keys.add(key)
        return key

    def _with_tags(self, lane: str, values: Mapping[str, Any]) -> str:
        """The lane that prefers nodes which have the job's environment and URL inputs."""
        urls = (name for name in values["inputs"].values() if "://" in name)
        tag = environment_tag(*(values[name] for name in ("working_dir", "command", "environment", "setup", "user")))
        tags = sorted(filter(None, {tag, *map(url_tag, urls)}))
        if tags and (lane, *tags) not in self._tagged and len(self._tagged) < MOST_TAGGED:
            self._tagged[lane, *tags] = beside_files(lane, tags)
        return self._tagged.get((lane, *tags), lane)

    def _output_paths(self, spec: JobSpec, kind: str) -> list[str]:
        members = parse(spec.array).size if spec.array is not None else None
        filled = self._kinds.filled(spec.outputs, spec, kind)
        try:
            paths = map(output_paths.normalize_filled, filled, spec.outputs)
            return output_paths.resolve(paths, cwd=spec.own_cwd, inputs=spec.input_paths, members=members)
        except ValueError as error:
            raise InvalidInput("outputs", str(error)) from None

    def _resume_with(self, spec: JobSpec, kind: str, values: Mapping[str, Any], run: Mapping[str, str]) -> list[str]:
        """The arguments with the job's params filled in. Those of a grid are checked with the values of one `run`."""
        unfilled = spec.model_copy(update={"params": spec.params | {name: f"{{{name}}}" for name in run}})
        words = self._kinds.filled(spec.resume_with, unfilled, kind)
        run = {**run, "array_index": "1"} if spec.array is not None else run
        try:
            resume_arguments.check_command(values["command"], spec.slurm.script if spec.slurm else None)
            arguments, outputs = ([fill(text, run) for text in texts] for texts in (words, values["outputs"]))
            self._warn(resume_arguments.check_paths(arguments, outputs, spec.cwd and fill(spec.cwd, run)))
        except ValueError as error:
            raise InvalidInput("resume_with", str(error)) from None
        return words

    def finish(
        self, *, lists: bool = False, files: Mapping[str, Found] = MappingProxyType({})
    ) -> tuple[tuple[NewJob, ...], tuple[Needs, ...]]:
        """The jobs in the order given, with the ids of their dependencies. With `lists`, `LISTED` or more dependencies
        are returned separately, once for all jobs that share them. `files` has the versions of `named_files`. Inputs
        that are missing there are omitted, which is enough for validation.

        Within a batch ``"#3"`` names the batch's job number 3, which must come before the one that names it: any
        acyclic graph can be written so, and no cyclic one can. Raises InvalidInput otherwise."""
        jobs = list(self._jobs)
        for n, inputs in self._inputs.items():
            awaited = self.steps.awaited.get(n, {})
            jobs[n] = named_files.with_inputs(
                jobs[n], inputs, files, awaited, is_triggered=n in self._triggered, publishes=self.steps.published_by(n)
            )
        components.link(jobs, self._components)
        self.warnings |= dict.fromkeys(components.warnings(self._components))
        gated = self.steps.gated(jobs)
        naming: dict[tuple[str, ...], list[int]] = {}
        for n, job in enumerate(jobs):
            if job.depends_on:
                naming.setdefault(job.depends_on, []).append(n)
        needs = []
        for named, places in naming.items():
            ids = self._ids(places[0], named)
            plain = (n for n in places if not jobs[n].array and n not in gated)
            sharing = list(plain) if lists and len(ids) >= LISTED else []
            for n in sharing:
                jobs[n] = jobs[n]._replace(depends_on=())
            if sharing:
                needs.append(Needs(ids, tuple(sharing)))
            if len(sharing) < len(places):
                dependencies = json.dumps(ids, separators=(",", ":")).encode()
                for n in set(places).difference(sharing):
                    spec = b'%s,"depends_on":%s}' % (jobs[n].spec[:-1], dependencies)
                    jobs[n] = jobs[n]._replace(depends_on=ids, spec=spec)
        return tuple(jobs), tuple(needs)

    def _ids(self, n: int, named: tuple[str, ...]) -> tuple[str, ...]:
        """The ids of job n's dependencies. If several jobs share a list, checking the earliest job is enough."""
        if not any(dep.startswith("#") for dep in named):
            return named
        return tuple(self._by_id(n, at, dep) if dep.startswith("#") else dep for at, dep in enumerate(named))

    def _by_id(self, n: int, at: int, dep: str) -> str:
        number, colon, end = dep.partition(":")
        return f"{self._jobs[self._earlier(n, at, number)].id}{colon}{end}"

    def _earlier(self, n: int, at: int, dep: str) -> int:
        """The number in ``"#3"``. Raises InvalidInput unless that is an earlier job of this batch."""
        field = join(self._prefix(n), "depends_on", at)
        if not self._batch:
            raise InvalidInput(field, '"#n" names another job of the same batch; this is a single job')
        digits = dep[1:]
        if not (digits.isascii() and digits.isdigit() and len(digits) <= 6) or int(digits) >= len(self._jobs):
            raise InvalidInput(field, f"{dep[:20]!r} is not a job of this batch (#0 to #{len(self._jobs) - 1})")
        if int(digits) == n:
            raise InvalidInput(field, f"job #{n} depends on itself: a cycle")
        if int(digits) > n:
            raise InvalidInput(field, f"{dep} comes after job #{n}; name earlier jobs only, which keeps cycles out")
        return int(digits)


def _field_prefix(n: int, *, batch: bool) -> str:
    return join("jobs", n) if batch else ""


def _fill_texts(values: dict[str, Any], spec: JobSpec, kind: Kind, of_grid: Collection[str]) -> dict[str, Any]:
    """Fills the params into the `env` and `name` of `values`, and returns what the job's template needs of them."""
    given, texts = {"env": values["env"], "name": values["name"]}, JobTexts(spec, kind, of_grid)
    check_filled([*given["env"].values(), given["name"] or ""], kind.param_texts(spec.params), "params")
    values |= {"env": texts.env(given["env"]), "name": texts.name(given["name"], given["env"])}
    return provenance.texts_of(given, values)


def _given_retry_fields(spec: JobSpec, kind: Kind) -> list[str]:
    """The list is stored even if it is empty, because a spec without it counts as having given them all."""
    fixed = kind.model_fields_set | ({"max_attempts"} if spec.interactive else set())
    return [name for name in RETRY_FIELDS if getattr(spec, name) is not None or name in fixed]


def _with_script(carried: dict[str, Any]) -> bytes:
    """Encodes a spec that has `slurm`. An array replaces `PLACEHOLDER` in the encoded spec, so the script and its
    environment spell it with a JSON escape."""
    batch = json_text.compact(carried.pop("slurm").model_dump())
    escaped = batch.replace(PLACEHOLDER.encode(), rb"\u007b" + PLACEHOLDER[1:].encode())
    return b'%s,"slurm":%s}' % (json_text.compact(carried)[:-1], escaped)


def _without_outputs(spec: JobSpec) -> JobSpec:
    if len(spec.outputs) > 1:
        raise InvalidInput("outputs", f"{kept_paths.NONE!r} keeps nothing, so it cannot be combined with a path")
    return spec.model_copy(update={"outputs": []})


def _check_links(spec: JobSpec, outputs: Collection[str]) -> None:
    try:
        links.check(spec.links, cwd=spec.own_cwd, inputs=spec.input_paths, outputs=outputs)
    except ValueError as error:
        raise InvalidInput("links", str(error)) from None
