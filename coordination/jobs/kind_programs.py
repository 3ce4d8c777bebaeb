"""The fields with which a kind brings its own program, and how a job inherits them. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from copy import copy
from typing import Any

from coordination.jobs.declaration import InKind
from coordination.jobs.experiments import metric_patterns
from coordination.jobs.field_types import inputs_by_path, secrets_by_variable
from coordination.jobs.fields import DECLARED
from coordination.jobs.job import JobSpec
from coordination.jobs.merging import merged
from coordination.jobs.values.output_paths import is_on_host

FIELDS = tuple(name for name, field in DECLARED.items() if field.in_kind is not None)
FILES = ("inputs", "follow", "outputs", "publish", "publish_if")  # those by which kinds feed each other
_SETTINGS = {name for name in FIELDS if DECLARED[name].in_kind is InKind.SETTING} | {"requires"}
_AS_MAPPING: dict[str, Callable[[Any], Any]] = {
    "inputs": inputs_by_path,
    "secrets": secrets_by_variable,
    "metrics": metric_patterns.by_name,
}


def declarations(names: Iterable[str] = FIELDS) -> dict[str, Any]:
    """These fields as a job declares them, for pydantic's ``create_model``."""
    return {name: (JobSpec.model_fields[name].annotation, copy(JobSpec.model_fields[name])) for name in names}


def withheld(body: Mapping[str, Any], program: Mapping[str, Any], *, kind_has_command: bool) -> tuple[set[str], str]:
    """The fields that a job does not inherit, and what it has of its own. A trial must not publish the model."""
    if body.get("working_dir") is not None or is_on_host(str(body.get("cwd"))):
        return program.keys() - _SETTINGS, "folder"
    if kind_has_command and body.get("command") is not None:
        return program.keys() & {"publish", "publish_if", "service"}, "command"
    return set(), ""


def inherit(body: Mapping[str, Any], program: Mapping[str, Any]) -> dict[str, Any]:
    """An unvalidated job merged with the fields that its kind offers."""
    job = {name: value for name, value in body.items() if name != "working_dir" or value is not None}
    for name in _AS_MAPPING.keys() & job.keys() & program.keys():
        with suppress(TypeError, ValueError):  # the job's validation reports that
            job[name] = _AS_MAPPING[name](job[name])
    unwanted = {"outputs"} & job.keys()  # they are what the job publishes, so it names all of them or none
    if job.get("publish", program.get("publish")) is None:
        unwanted.add("publish_if")
    if job.get("requires") is None:
        unwanted.add("requires")  # the job takes the kind's model as it is, like the other `KIND_DEFAULTS`
    return merged({name: value for name, value in program.items() if name not in unwanted}, job)
