"""The kinds of jobs a cluster knows, from ``config/jobs.yaml``: templates, defaults, and how full to keep the queue.

A `JobSpec` takes its missing values from its kind. `coordination.leader.population` decides which jobs to add.
"""

from __future__ import annotations

import difflib
import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any, Literal

from pydantic import Field, create_model

from config import typed, units
from config.documents import Unreadable
from coordination.errors import InvalidInput
from coordination.jobs import fields
from coordination.jobs.indexes import PLACEHOLDER
from coordination.jobs.job import (
    MAX_SCHEDULES,
    Argument,
    JobSpec,
    Number,
    Scalar,
    ShortWord,
    StrictModel,
    Whole,
)
from coordination.jobs.schedules import Schedule
from coordination.jobs.training_loops import LoopName, TrainingLoop

MAX_TIMEOUT_SECONDS = 3650 * 86_400  # ten years: long enough for "never", and milliseconds of it fit a database
_PLACEHOLDER = re.compile(r"\{([A-Za-z_][A-Za-z0-9_]*)\}")


class Populate(StrictModel):
    """How the populator keeps one kind stocked."""

    pending: Whole = Field(..., ge=0, le=100_000, description="unfinished jobs of this kind to keep in the queue")
    total: Whole | None = Field(None, ge=0, description="stop after this many were ever submitted; absent = for ever")
    every_seconds: Number = Field(0.0, ge=0, description="at least this long between two fillings of this kind")
    vary: dict[ShortWord, Annotated[list[Scalar], Field(min_length=1)]] = Field(
        default_factory=dict, description="params cycled through, job by job"
    )
    seed_param: ShortWord | None = Field(None, description="param that gets a new whole number in each job")


_defaults: dict[str, Any] = {
    name: (fields.type_if_set(name), Field(default, description=JobSpec.model_fields[name].description))
    for name, default in fields.KIND_DEFAULTS.items()
}
_JobDefaults: Any = create_model("JobDefaults", __base__=StrictModel, **_defaults)


class Kind(_JobDefaults):  # type: ignore[misc]  # the base class is created at run time
    """One kind: the template of its command and the defaults of its jobs."""

    description: str = Field("", description="what it is for, for people")
    aliases: list[ShortWord] = Field(default_factory=list, description="other names it can be asked for by")
    command: list[Argument] | None = Field(None, description="the arguments; `{name}` is filled from the params")
    params: dict[ShortWord, Scalar] = Field(default_factory=dict, description="what a job does not give itself")
    timeout_seconds: Annotated[Number, Field(gt=0, le=MAX_TIMEOUT_SECONDS)] | None = Field(
        None, description="running time of one attempt; null: no limit"
    )
    env: dict[str, Argument] = Field(default_factory=dict, description="environment variables")
    prefer: Literal["gpus", "memory"] | None = Field(
        None, description="nodes its jobs go to first: gpus = those with GPUs, memory = those with the most memory"
    )
    floor: Annotated[Number, Field(ge=0, le=1)] | None = Field(
        None, description="part of all use below which this kind goes before the others of its group"
    )
    populate: Populate | None = Field(None, description="how the queue is kept stocked with it; null: it is not")


class Catalogue(StrictModel):
    """``config/jobs.yaml`` as a whole."""

    kinds: dict[ShortWord, Kind] = Field(description="by name")
    schedules: dict[ShortWord, Schedule] = Field(
        default_factory=dict, max_length=MAX_SCHEDULES, description="what recurs, by name"
    )
    loops: dict[LoopName, TrainingLoop] = Field(
        default_factory=dict, max_length=100, description="training loops that the populator keeps going, by name"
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
        # Raises for a bad override: at the start, not at the first job.
        self._timeouts = {name: self._timeout_seconds(name) for name in self.by_name}

    @classmethod
    def load(cls, path: Path | None, environment: Mapping[str, str] | None = None) -> Kinds:
        """Reads a jobs.yaml; None means no kinds but `command`. Raises InvalidInput naming file, line and field."""
        if path is None:
            return cls({}, environment)
        try:
            catalogue, document = typed.read(path, Catalogue)
        except OSError as error:
            raise InvalidInput(str(path), f"cannot be read: {error.strerror}") from None
        except Unreadable as error:
            raise InvalidInput("", error.at(path)) from None
        try:
            return cls(catalogue.kinds, environment, catalogue.schedules, catalogue.loops)
        except InvalidInput as error:
            where = error.field.split(".")
            if not document.has(where[0]):
                raise  # it is about the environment
            raise InvalidInput(f"{path}:{document.line_of(*where)}: {error.field}", error.detail) from None

    @property
    def names(self) -> list[str]:
        """Every name a kind can be asked for by."""
        return sorted(self._names)

    def canonical(self, name: str) -> str:
        """The kind's own name. Raises InvalidInput with the nearest known one."""
        found = self._names.get(name)
        if found is None:
            near = difflib.get_close_matches(name, self._names, 1)
            hint = f"; did you mean {near[0]!r}?" if near else f"; known kinds: {', '.join(sorted(self.by_name))}"
            raise InvalidInput("kind", f"there is no kind {name!r}{hint}")
        return found

    def timeout_seconds(self, name: str) -> float | None:
        """The kind's default timeout; ``RINGRIFT_<KIND>_TIMEOUT`` (seconds) overrides it, under the kind's own name or
        one of its aliases, in that order."""
        return self._timeouts[name]

    def _timeout_seconds(self, name: str) -> float | None:
        names = (name, *self.by_name[name].aliases)
        variables = [f"RINGRIFT_{re.sub(r'[^A-Za-z0-9]', '_', each).upper()}_TIMEOUT" for each in names]
        variable = next((each for each in variables if each in self._environment), None)
        if variable is None:
            return self.by_name[name].timeout_seconds
        text = self._environment[variable]
        seconds = _seconds(text)
        if not 0 < seconds <= MAX_TIMEOUT_SECONDS:
            most = f"at most {MAX_TIMEOUT_SECONDS}"
            raise InvalidInput(variable, f"must be a positive number of seconds, {most}, or a time as 2h, not {text!r}")
        return seconds

    def command(self, spec: JobSpec, name: str) -> list[str]:
        """The argument list of a job: its own or its kind's template, with ``{param}`` filled in.

        In a kind's template every placeholder must be filled and every param must be used or have a default; in a
        job's own command only the params it gives are replaced, so that braces in JSON arguments stay as they are.
        ``{array_index}`` of an array is filled when its members are made.
        """
        kind = self.by_name[name]
        if spec.command is not None:
            if not spec.params:
                return spec.command
            own = {key: _text(value) for key, value in spec.params.items()}
            return [_PLACEHOLDER.sub(lambda m: own.get(m[1], m[0]), part) for part in spec.command]
        if kind.command is None:
            raise InvalidInput("command", f"kind {name!r} has no command of its own, so the job must give one")
        placeholders = {m for part in kind.command for m in _PLACEHOLDER.findall(part)}
        known = placeholders | set(kind.params)
        for key in spec.params:
            if key not in known:
                near = difflib.get_close_matches(key, known, 1)
                hint = f"; did you mean {near[0]!r}?" if near else f"; it takes {', '.join(sorted(known)) or 'none'}"
                raise InvalidInput(f"params.{key}", f"kind {name!r} has no such param{hint}")
        values = {**kind.params, **spec.params}
        if spec.array is not None:
            values["array_index"] = PLACEHOLDER  # it stays one until a member is made
        for key in sorted(placeholders):
            if key not in values:
                raise InvalidInput(f"params.{key}", f"kind {name!r} needs it")
        return [_PLACEHOLDER.sub(lambda m: _text(values[m[1]]), part) for part in kind.command]

    def outputs(self, spec: JobSpec, name: str) -> list[str]:
        """The outputs of a job, with ``{param}`` filled in from the same values as in its command."""
        values = spec.params if spec.command is not None else {**self.by_name[name].params, **spec.params}
        texts = {key: _text(value) for key, value in values.items()}
        return [_PLACEHOLDER.sub(lambda m: texts.get(m[1], m[0]), path) for path in spec.outputs]


def _seconds(text: str) -> float:
    """The text as seconds, 0 if it is no time."""
    try:
        return units.seconds(text)
    except units.InvalidValue:
        return 0.0


def _text(value: str | bool | int | float) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    return str(value)
