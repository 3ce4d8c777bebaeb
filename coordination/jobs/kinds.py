"""Job kinds from ``config/jobs.yaml``: command templates, defaults and populator targets.

A `JobSpec` takes its missing values from its kind. `coordination.leader.auto_submit.population` decides which jobs to
add.
"""

from __future__ import annotations

import difflib
import os
import re
from collections.abc import Callable, Collection, Iterable, Mapping
from copy import copy
from functools import cached_property
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

from pydantic import Field, create_model, model_validator

from config import documents, typed, units
from config.credentials import masked_text
from config.documents import NO_LIMIT, USUAL_LIMIT, Unreadable
from coordination.errors import InvalidInput
from coordination.jobs import fields, kind_programs
from coordination.jobs.field_types import Argument, NameTemplate, Number, Scalar, ShortWord, StrictModel, Text, Whole
from coordination.jobs.job import JobSpec
from coordination.jobs.limits import MAX_SCHEDULES
from coordination.jobs.requirements import Requires
from coordination.jobs.schedules import Schedule
from coordination.jobs.series import JobSeries
from coordination.jobs.shell.params import Values, kept_as_text
from coordination.jobs.training_loops import LoopName, TrainingLoop
from coordination.jobs.values import choices, grid_syntax, name_params
from coordination.jobs.values.image_paths import follows_docker
from coordination.jobs.values.indexes import PLACEHOLDER
from coordination.jobs.variants import Variants, Vary
from coordination.wording import few, param_text

FILE_NAME = "jobs.yaml"
MAX_APPLIED_BYTES = 256 << 10  # an applied file is one entry of the journal
MAX_TIMEOUT_SECONDS = 3650 * 86_400  # ten years: effectively unlimited, yet fits a database in ms
RETRY_FIELDS = ("max_attempts", "retry_backoff_seconds")  # progress overrides their defaults, but no given value
MAX_TRIGGERS = 1_000  # of one kind
MAX_INSTANCES = 1_000  # of one kind
MAX_FOLDERS = 100  # of one kind
MAX_FOLDER_CHARS = 4096
MAX_KEPT = 100_000
EXAMPLE = ["p2p-python", "-m", "examples.learner.fleet"]  # the program of the shipped kinds
_OFFERED = {"working_dir", "requires", *kind_programs.FIELDS}
_PLACEHOLDER = name_params.PLACEHOLDER
_SHELL_VARIABLE = re.compile(rf"\${_PLACEHOLDER.pattern}")
_STEP = re.compile(r"\[([0-9]+)\]|([^.\[\]]+)")


class Populate(StrictModel):
    """Automatic submission of the jobs of one kind."""

    pending: Whole = Field(
        0, ge=0, le=100_000, description="number of unfinished jobs to keep, or instances of a `service`"
    )
    after: dict[NameTemplate, Annotated[Whole, Field(ge=1, le=MAX_KEPT)]] = Field(
        default_factory=dict,
        max_length=100,
        description="instead of `pending`: submit one job when each of these names has this many unused versions",
    )
    total: Whole | None = Field(None, ge=0, description="total number of jobs to submit; null: no limit")
    every_seconds: Number = Field(0.0, ge=0, description="minimum interval between two refills of this kind")
    vary: Vary = Field(
        default_factory=dict,
        description="params that successive jobs cycle through: a list of values for each param, which gives every "
        "combination, or a list of mappings, which gives only those",
    )
    seed_param: ShortWord | None = Field(None, description="param that gets a new integer in each job")

    @model_validator(mode="after")
    def _has_one_rule(self) -> Populate:
        if not self.after and "pending" not in self.model_fields_set:
            raise ValueError("pending: is missing; give it or `after`")
        if self.after and "pending" in self.model_fields_set:
            raise ValueError("pending: cannot be combined with `after`, which never has two jobs at a time")
        return self


_defaults: dict[str, Any] = {
    name: (fields.type_if_set(name), Field(default, description=JobSpec.model_fields[name].description))
    for name, default in fields.KIND_DEFAULTS.items()
}
_JobDefaults: Any = create_model("JobDefaults", __base__=StrictModel, **_defaults, **kind_programs.declarations())


class Kind(_JobDefaults):  # type: ignore[misc]  # the base class is created at run time
    """A job kind: a command template and defaults for its jobs."""

    description: str = Field("", description="description of the kind, for display only")
    aliases: list[ShortWord] = Field(default_factory=list, description="alternative names of the kind")
    command: list[Argument] | None = Field(
        None,
        description="program and arguments; `{name}` is replaced by a param, and `${name}` stays unless it is a param",
    )
    working_dir: Annotated[Text, Field(min_length=1, max_length=MAX_FOLDER_CHARS)] | None = Field(
        None,
        description="folder with the program, relative to this file; applying the file uploads it, or with `{name}` "
        "each folder that `params` and `populate.vary` name",
    )
    params: dict[ShortWord, Scalar] = Field(default_factory=dict, description="default values of the params")
    timeout_seconds: Annotated[Number, Field(gt=0, le=MAX_TIMEOUT_SECONDS)] | None = Field(
        None, description="time limit of one attempt; null: no limit"
    )
    env: dict[str, Argument] = Field(
        default_factory=dict, description="environment variables; `{name}` is replaced if it is a param"
    )
    prefer: Literal["gpus", "memory"] | None = Field(
        None, description="preferred nodes; gpus: those with GPUs; memory: those with the most memory"
    )
    floor: Annotated[Number, Field(ge=0, le=1)] | None = Field(
        None, description="fraction of total usage below which this kind has precedence within its group"
    )
    populate: Populate | None = Field(None, description="automatic submission of this kind; null: off")
    keep: Annotated[Whole, Field(ge=1, le=MAX_KEPT)] | None = Field(
        None,
        description="number of published versions, of completed jobs and of failed jobs to keep, among those of the "
        "populator, loops and schedules; older ones are deleted; null: all",
    )

    if TYPE_CHECKING:  # those of the base class's fields that other modules read
        group: str = Field(default_factory=str)
        inputs: dict[str, str] = Field(default_factory=dict)
        outputs: list[str] = Field(default_factory=list)
        follow: dict[str, str] = Field(default_factory=dict)
        service: bool = False
        publish: str | None = None
        publish_if: object = None
        name: str | None = None
        cwd: str | None = None
        image: str | None = None
        fence: str = "attempt"
        nodes: int = 1
        trusted_only: bool = False
        requires: Requires = Field(default_factory=Requires)

    @model_validator(mode="after")
    def _has_valid_variants(self) -> Kind:
        try:
            count = self.variants.count
        except ValueError as error:
            raise typed.InvalidField(("populate", "vary"), str(error)) from None
        if self.trigger and count > MAX_TRIGGERS:
            problem = f"has {count:,} combinations, and the limit with `after` is {MAX_TRIGGERS:,}"
            raise typed.InvalidField(("populate", "vary"), problem)
        return self

    @model_validator(mode="after")
    def _has_valid_folders(self) -> Kind:
        if self.populate is not None and self.populate.seed_param in self.params_of_folder:
            raise ValueError("working_dir: cannot use the `seed_param`, whose values have no end; use `vary`")
        texts = self.variants.texts() if self.params_of_folder else {}
        longest = {
            name: max(map(len, [*texts.get(name, ()), param_text(self.params.get(name, ""))]))
            for name in self.params_of_folder
        }
        if sum(longest.get(name, 0) for name in _PLACEHOLDER.findall(self.working_dir or "")) > MAX_FOLDER_CHARS:
            raise ValueError(f"working_dir: has more than {MAX_FOLDER_CHARS:,} characters with its params filled in")
        if len(self.folders) > MAX_FOLDERS:
            raise ValueError(f"working_dir: names more than {MAX_FOLDERS} folders, which is the limit")
        for folder in self.folders:
            if _ways_out(folder) != _ways_out(self.working_dir or ""):
                raise ValueError(f"working_dir: a param must not lead out of its folder, as in {folder[:80]!r}")
        return self

    @model_validator(mode="after")
    def _has_valid_instances(self) -> Kind:
        if self.service and self.trigger:
            problem = "a service never completes, so it cannot be triggered; give `pending`, and `follow` the name"
            raise typed.InvalidField(("populate", "after"), problem)
        if self.service and self.populate is not None and self.populate.pending > MAX_INSTANCES:
            raise typed.InvalidField(("populate", "pending"), f"a service has at most {MAX_INSTANCES:,} instances")
        return self

    @cached_property
    def instances(self) -> list[dict[str, Any]]:
        """The variant of each instance, if the populator keeps it running as a service."""
        pending = self.populate.pending if self.service and self.populate is not None else 0
        return [self.variants.at(place) for place in range(pending)]

    @cached_property
    def variants(self) -> Variants:
        """Without `vary` there is one, which has no params."""
        return Variants(self.populate.vary if self.populate is not None else {}, self.params, self.params_of_names)

    @cached_property
    def folders(self) -> list[str]:
        """Its `working_dir`, for each variant and for the defaults."""
        if self.working_dir is None:
            return []
        of_defaults: list[dict[str, Any]] = [{}] if self.params_of_folder <= self.params.keys() else []
        return list(dict.fromkeys(map(self.folder_for, [*self.combinations(self.params_of_folder), *of_defaults])))

    def folder_for(self, params: Mapping[str, Any]) -> str:
        values = {name: value for name, value in {**self.params, **params}.items() if name in self.params_of_folder}
        return _filled([self.working_dir or ""], values)[0]

    @property
    def runs_example(self) -> bool:
        return self.working_dir is None and (self.command or [])[: len(EXAMPLE)] == EXAMPLE

    @property
    def has_varied_example(self) -> bool:
        """Whether all of the example's series have params in their keys."""
        return self.runs_example and bool(self.variants.names)

    def lends_only_defaults(self, job: Mapping[str, Any]) -> bool:
        """Whether this kind runs the example, and the job, which may be unvalidated, has its own command or that of an
        image. Such a job has nothing to do with the example's loop."""
        return self.runs_example and (job.get("command") is not None or follows_docker(job.get("image_mode")))

    @property
    def trigger(self) -> Mapping[str, int]:
        """Its `populate.after`, which may be empty."""
        return self.populate.after if self.populate is not None else {}

    @property
    def placeholders(self) -> set[str]:
        """The params that its jobs need. ``${HOME}`` needs none, and neither does an undeclared word in `env`."""
        parts = (_SHELL_VARIABLE.sub("$", part) for part in self.command or ())
        of_command = {name for part in parts for name in _PLACEHOLDER.findall(part)}
        return of_command | self.params_of_names | self.params_of_folder | (self.words_of_texts & self.declared_params)

    @cached_property
    def declared_params(self) -> set[str]:
        """Those to which the kind itself gives values."""
        seed = self.populate.seed_param if self.populate is not None else None
        return {*self.params, *self.variants.names, *filter(None, [seed])}

    @cached_property
    def words_of_texts(self) -> set[str]:
        """The words in braces in its `env` and `name`. A job may give a param for each."""
        return {word for text in (*self.env.values(), self.name or "") for word in _PLACEHOLDER.findall(text)}

    @cached_property
    def params_of_folder(self) -> set[str]:
        return self.declared_params.intersection(_PLACEHOLDER.findall(self.working_dir or ""))

    @property
    def params_of_names(self) -> set[str]:
        names = (*self.inputs.values(), *self.follow.values(), self.publish or "", *self.trigger)
        return {param for name in names for param in name_params.params_in(name)}

    def param_texts(self, params: Mapping[str, Any]) -> dict[str, str]:
        """These params and the defaults of the others, as they appear in commands and names."""
        return {name: param_text(value) for name, value in {**self.params, **params}.items()}

    def combinations(self, only: Collection[str] | None = None) -> list[dict[str, Any]]:
        """The first `MAX_TRIGGERS` of `Variants.distinct`."""
        return list(islice(self.variants.distinct(only), MAX_TRIGGERS))

    def series(self, name: str, params: Mapping[str, Any]) -> JobSeries:
        """The series of a job with these params. `name` is that of the kind."""
        texts = self.param_texts(params)
        return JobSeries(
            name, tuple((param, texts[param]) for param in sorted(self.variants.identifying & texts.keys()))
        )

    def trigger_of(self, series: JobSeries) -> dict[str, int]:
        """Its `trigger`, with the params filled in. Raises InvalidInput."""
        texts = self.param_texts(dict(series.params))
        try:
            return {name_params.filled_name(name, texts): least for name, least in self.trigger.items()}
        except ValueError as error:
            raise InvalidInput("populate.after", str(error)) from None

    def windows_of(self, series: JobSeries) -> set[str]:
        """The names that the jobs of a series read through a window."""
        texts = self.param_texts(dict(series.params))
        inputs = (text.partition("@") for text in _filled(list(self.inputs.values()), texts))
        return {name for name, _, form in inputs if choices.is_window(form.partition("=")[0])}


class Catalogue(StrictModel):
    """The contents of ``config/jobs.yaml``."""

    kinds: dict[ShortWord, Kind] = Field(description="job kinds, by name")
    schedules: dict[ShortWord, Schedule] = Field(
        default_factory=dict, max_length=MAX_SCHEDULES, description="recurring jobs, by name"
    )
    loops: dict[LoopName, TrainingLoop] = Field(
        default_factory=dict, max_length=100, description="training loops that the populator runs, by name"
    )


class Kinds:
    """Looks kinds up by name or alias and fills their templates."""

    def __init__(
        self,
        kinds: Mapping[str, Kind],
        environment: Mapping[str, str] | None = None,
        schedules: Mapping[str, Schedule] | None = None,
        loops: Mapping[str, TrainingLoop] | None = None,
    ) -> None:
        self.by_name = dict(kinds)
        self.schedules = dict(schedules or {})
        self.loops = dict(loops or {})
        self.by_name.setdefault("command", Kind(description="any command line"))
        self._environment = os.environ if environment is None else environment
        self._names = {name: name for name in self.by_name}
        for name, kind in self.by_name.items():
            for alias in kind.aliases:
                if alias in self._names:
                    raise InvalidInput(f"kinds.{name}.aliases", f"{alias!r} is already the name of a kind")
                self._names[alias] = name
        # Validate the overrides at start, and not when the first job is submitted.
        self._timeouts = {name: self._timeout_seconds(name) for name in self.by_name}
        self.programs = {
            name: program
            for name, kind in self.by_name.items()
            if (program := kind.model_dump(include=_OFFERED, exclude_defaults=True))
        }
        self.text = ""  # of the file, as it was written
        self.path: Path | None = None  # of the file, unless it was applied
        self.is_placeholder = False  # for a file that was invalid when its node started
        self.folders: dict[str, Mapping[str, Any]] = {}  # the job fields of each uploaded `working_dir`
        self.raised_keeps: Mapping[str, int | None] = {}  # see `with_keeps`

    @classmethod
    def load(cls, path: Path | None, environment: Mapping[str, str] | None = None) -> Kinds:
        """Reads a jobs.yaml; None means no kinds but `command`. Raises InvalidInput naming file, line and field."""
        if path is None:
            return cls({}, environment)
        try:
            text = documents.read(path)
        except OSError as error:
            raise InvalidInput(str(path), f"cannot be read: {error.strerror}") from None
        except Unreadable as error:
            raise InvalidInput("", error.at(path)) from None
        return cls.parse(text, path, os.environ if environment is None else environment)

    @classmethod
    def parse(
        cls,
        text: str,
        path: Path | None = None,
        environment: Mapping[str, str] | None = None,
        *,
        is_accepted: bool = False,
    ) -> Kinds:
        """Like `load`, but by default no variable overrides a timeout. A text that `is_accepted` already, perhaps by an
        earlier release, is not held to the limits on aliases."""
        name = path or FILE_NAME
        try:
            catalogue, document = typed.parse(text, Catalogue, NO_LIMIT if is_accepted else USUAL_LIMIT)
        except Unreadable as error:
            raise InvalidInput("", error.at(name)) from None
        try:
            kinds = cls(catalogue.kinds, environment or {}, catalogue.schedules, catalogue.loops)
        except InvalidInput as error:
            where = error.field.split(".")
            if not document.has(where[0]):
                raise  # the error is in an environment variable
            raise InvalidInput(f"{name}:{document.line_of(*where)}: {error.field}", error.detail) from None
        kinds.text = text
        kinds.path = path
        return kinds

    def error_at(self, place: typed.Place, field: str, detail: str) -> InvalidInput:
        """An error with the file's name and line. `field` is inside `place`, and may look like ``jobs[1].kind``."""
        where = (*place, *field_steps(field))
        located = Unreadable(f"{typed.join(*where)}: {detail}", documents.parse(self.text, NO_LIMIT).line_of(*where))
        return InvalidInput("", located.at(self.path or FILE_NAME))

    @property
    def catalogue(self) -> Catalogue:
        return Catalogue.model_construct(kinds=self.by_name, schedules=self.schedules, loops=self.loops)

    @property
    def floors(self) -> dict[str, float]:
        return {name: kind.floor for name, kind in self.by_name.items() if kind.floor is not None}

    @property
    def of_one_program(self) -> set[str]:
        """The kinds whose jobs are alike. Users also submit their own programs under the example's kinds."""
        return {name for name, kind in self.by_name.items() if kind.command is not None and not kind.runs_example}

    @property
    def named_folders(self) -> dict[str, str]:
        """Each folder that a `working_dir` names, with the first kind that has it."""
        found: dict[str, str] = {}
        for name, kind in self.by_name.items():
            for folder in kind.folders:
                found.setdefault(folder, name)
        return found

    def with_folders(self, folders: Mapping[str, Mapping[str, Any]]) -> Kinds:
        kinds = copy(self)
        kinds.folders = dict(folders)
        return kinds

    def with_keeps(self, keeps: Mapping[str, int | None]) -> Kinds:
        """With another `keep` for these kinds than the file has."""
        kinds = copy(self)
        changed = {name: self.by_name[name].model_copy(update={"keep": keep}) for name, keep in keeps.items()}
        kinds.by_name = self.by_name | changed
        kinds.raised_keeps = {**self.raised_keeps, **keeps}
        return kinds

    def program_for(self, name: str, job: Mapping[str, Any]) -> Mapping[str, Any]:
        """The fields that a kind offers to an unvalidated job."""
        program = self.programs.get(name, {})
        if program and self.by_name[name].lends_only_defaults(job):
            of_example = (*kind_programs.FILES, "requires")  # its memory limit would kill a real training
            return {field: value for field, value in program.items() if field not in of_example}
        return program

    def with_program(self, body: Any, warn: Callable[[list[str]], None]) -> Any:
        """An unvalidated job with the folder, environment and files of its kind. A rerun has those of its original.
        Raises InvalidInput."""
        if not self.programs or not isinstance(body, dict) or body.get("rerun_of") is not None:
            return body
        name = self._names.get(str(body.get("kind", "command")), "")
        if name not in self.programs or not (program := self.program_for(name, body)):
            return body
        withheld, own = kind_programs.withheld(body, program, kind_has_command=self.by_name[name].command is not None)
        if lacking := ", ".join(sorted(withheld - (body.keys() - {"working_dir"}) - {"publish_if"})):
            remedy = f"to run the kind as it is: p2pctl submit --kind {name}"
            warn([f"kind: the job has its own {own}, so it does not get the kind's {lacking}; {remedy}"])
        program = {field: value for field, value in program.items() if field not in withheld}
        if program.get("service"):
            program = {"name": name, **program}
        if "working_dir" in program:
            folder = self._folder_of(name, body)
            if folder not in self.folders:
                remedy = f"an admin does that with p2pctl jobs apply {self.path or FILE_NAME}"
                raise InvalidInput("kind", f"the folder {folder} of kind {name!r} has not been uploaded; {remedy}")
            program = {**program, **self.folders[folder]}
        return kind_programs.inherit(body, program)

    def _folder_of(self, name: str, job: Mapping[str, Any]) -> str:
        """The one of the kind's folders that an unvalidated job chooses. Raises InvalidInput."""
        kind = self.by_name[name]
        if not kind.params_of_folder:
            return kind.folders[0]
        params = job["params"] if isinstance(job.get("params"), dict) else {}
        if in_grid := kind.params_of_folder.intersection(_names_of_grid(job.get("grid"))):
            problem = f"{min(in_grid)} chooses the folder of kind {name!r}, but all runs of a grid have the same folder"
            raise InvalidInput("grid", f"{problem}; submit a grid for each value")
        if missing := kind.params_of_folder - {*params, *kind.params}:
            raise InvalidInput(f"params.{min(missing)}", f"kind {name!r} needs it")
        if (folder := kind.folder_for(params)) not in kind.folders:
            problem = f"kind {name!r} has no folder {masked_text(folder)[:80]!r}; it has {few(kind.folders)}"
            raise InvalidInput(f"params.{min(kind.params_of_folder & params.keys())}", problem)
        return folder

    def about_folder_of_rerun(self, spec: JobSpec, name: str) -> list[str]:
        """A rerun keeps the folder of its original, even if a param that has chosen it has changed."""
        kind = self.by_name[name]
        if spec.rerun_of is None or not kind.params_of_folder:
            return []
        wanted = kind.folder_for(spec.params)
        if self.folders.get(wanted, {}).get("working_dir") == spec.working_dir:
            return []
        return [f"params: a rerun keeps the code of its original, which is not what {masked_text(wanted)} has now"]

    @property
    def names(self) -> list[str]:
        """All names and aliases."""
        return sorted(self._names)

    def canonical(self, name: str) -> str:
        """Resolves an alias. Raises InvalidInput with the closest known name."""
        found = self._names.get(name)
        if found is None:
            near = difflib.get_close_matches(name, self._names, 1)
            hint = f"; did you mean {near[0]!r}?" if near else f"; known kinds: {', '.join(sorted(self.by_name))}"
            raise InvalidInput("kind", f"there is no kind {name!r}{hint}")
        return found

    def timeout_seconds(self, name: str) -> float | None:
        """The kind's default timeout; ``RINGRIFT_<KIND>_TIMEOUT`` (seconds) overrides it."""
        return self._timeouts[name]

    def _timeout_seconds(self, name: str) -> float | None:
        variable = timeout_variable(name)
        if variable not in self._environment:
            return self.by_name[name].timeout_seconds
        text = self._environment[variable]
        seconds = _seconds(text)
        if not 0 < seconds <= MAX_TIMEOUT_SECONDS:
            most = f"at most {MAX_TIMEOUT_SECONDS}"
            raise InvalidInput(variable, f"must be a positive number of seconds, {most}, or a time as 2h, not {text!r}")
        return seconds

    def command(self, spec: JobSpec, name: str, later: Values | None = None) -> list[str]:
        """The argument list of a job: its own or its kind's template, with ``{param}`` filled in.

        In a kind's template every placeholder must be filled and every param must be used or have a default; in a
        job's own command only the params it gives are replaced, so that braces in JSON arguments stay as they are.
        ``{array_index}`` of an array is filled when its members are made. ``${name}`` is left to the shell, unless
        the job has a param of that name. `later` has the values of the placeholders that a grid will fill.
        """
        kind = self.by_name[name]
        if spec.command is not None:
            return _filled_command(spec.command, spec.params, later, spec) if spec.params else spec.command
        if (kind.command is None or kind.runs_example) and follows_docker(spec.image_mode):
            return []  # the image's CMD
        if kind.command is None:
            raise InvalidInput("command", f"kind {name!r} has no command of its own, so the job must give one")
        placeholders = kind.placeholders
        known = placeholders | set(kind.params) | kind.words_of_texts | _words_of_job(spec)
        for key in spec.params:
            if key not in known and key not in _shell_variables(kind.command):
                near = difflib.get_close_matches(key, known, 1)
                hint = f"; did you mean {near[0]!r}?" if near else f"; it takes {', '.join(sorted(known)) or 'none'}"
                raise InvalidInput(f"params.{key}", f"kind {name!r} has no such param{hint}")
        values = {**kind.params, **spec.params}
        if spec.array is not None:
            values["array_index"] = PLACEHOLDER  # filled in when the array member is created
        for key in sorted(placeholders):
            if key not in values:
                raise InvalidInput(f"params.{key}", f"kind {name!r} needs it")
        return _filled_command(kind.command, values, later, spec)

    def command_warnings(self, spec: JobSpec, name: str, of_grid: Collection[str] = ()) -> list[str]:
        """About each ``${name}`` in the command or `env` that a param replaces, although it looks like a variable."""
        kind = self.by_name[name]
        command, params = (
            (kind.command, kind.params | spec.params) if spec.command is None else (spec.command, spec.params)
        )
        filled = {key for key, value in params.items() if value != f"{{{key}}}"}.union(of_grid)
        if spec.array is not None:
            filled.add("array_index")
        if not filled:
            return []
        return [
            f"{field}: ${{{key}}} becomes a $ and the value of the param {key}; "
            f"write {{{key}}} for the param, or ${key} for the shell's variable"
            for field, texts in (("command", command or ()), ("env", (kind.env | spec.env).values()))
            for key in sorted(filled & _shell_variables(texts))
        ]

    def filled(self, words: list[str], spec: JobSpec, name: str) -> list[str]:
        """Paths or arguments of a job, with ``{param}`` filled in from the same values as in its command. Those that
        it has inherited always get the kind's defaults too."""
        kind, program = self.by_name[name], self.programs.get(name, {})
        are_of_kind = spec.command is None or words in (program.get("outputs"), program.get("resume_with"))
        return _filled(words, {**kind.params, **spec.params} if are_of_kind else spec.params)


def _filled_command(command: list[str], params: Mapping[str, Any], later: Values | None, spec: JobSpec) -> list[str]:
    values = {key: [param_text(value)] for key, value in params.items() if key.isidentifier()}
    if spec.array is not None:
        values.pop("array_index", None)  # a number
    return _filled(kept_as_text(command, {**values, **(later or {})}, spec.resume_with), params)


def _filled(words: list[str], params: Mapping[str, Any]) -> list[str]:
    texts = {key: param_text(value) for key, value in params.items()}
    return [_PLACEHOLDER.sub(lambda m: texts.get(m[1], m[0]), word) for word in words]


def _words_of_job(spec: JobSpec) -> set[str]:
    texts = (*spec.env.values(), spec.name or "")
    return {word for text in texts for word in _PLACEHOLDER.findall(text)}


def _names_of_grid(grid: Any) -> Collection[str]:
    """An invalid grid has none, and the job's validation reports it."""
    try:
        normal = grid_syntax.normalize(grid) if grid is not None else {}
    except (TypeError, ValueError):
        return ()
    return list(normal[0] if isinstance(normal, list) else normal)


def _ways_out(path: str) -> tuple[bool, int]:
    return path.startswith(("/", "~")) or not path, path.split("/").count("..")


def _shell_variables(command: Iterable[str]) -> set[str]:
    return {name for part in command for name in _SHELL_VARIABLE.findall(part)}


def field_steps(field: str) -> list[str | int]:
    """The keys and indexes of a field such as ``jobs[1].kind``."""
    return [int(index) if index else key for index, key in _STEP.findall(field)]


def timeout_variable(name: str) -> str:
    """The variable that overrides a kind's timeout."""
    return f"RINGRIFT_{re.sub(r'[^A-Za-z0-9]', '_', name).upper()}_TIMEOUT"


def _seconds(text: str) -> float:
    """Parses a duration. Returns 0 if it is invalid."""
    try:
        return units.seconds(text)
    except units.InvalidValue:
        return 0.0
