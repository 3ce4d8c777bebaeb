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
from coordination.jobs.values.output_paths import is_on_host

FIELDS = tuple(name for name, field in DECLARED.items() if field.in_kind is not None)
FILES = ("inputs", "outputs", "publish", "publish_if")  # those by which kinds feed each other
_SETTINGS = {name for name in FIELDS if DECLARED[name].in_kind is InKind.SETTING}
_MERGED: dict[str, Callable[[Any], Any]] = {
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
        return program.keys() & {"publish", "publish_if"}, "command"
    return set(), ""


def inherit(body: dict[str, Any], program: Mapping[str, Any]) -> dict[str, Any]:
    """An unvalidated job with the fields that it omits. Its inputs, secrets and metrics are added to the kind's."""
    merged = {**program, **body}
    if "working_dir" in program:
        merged["working_dir"] = program["working_dir"]  # a job's null is no folder of its own
    if merged.get("publish") is None and "publish_if" not in body:
        merged.pop("publish_if", None)
    for name in _MERGED.keys() & program.keys():
        with suppress(TypeError, ValueError):  # the job's validation reports that
            merged[name] = program[name] | _MERGED[name](merged[name])
    return merged
