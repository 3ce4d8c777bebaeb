"""The lists of job fields that the rest of the code uses, derived from the declarations in `JobSpec`.

A job's *spec* is the JSON that the queue stores without interpreting it. It omits fields that have their default.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from types import NoneType, SimpleNamespace
from typing import Any, get_args, get_type_hints

from coordination.jobs.declaration import FieldRoute, declarations
from coordination.jobs.job import JobSpec
from coordination.jobs.requirements import Requires
from coordination.migrations.job_specs import OMITTED_VALUES

DECLARED = declarations(JobSpec)
KIND_DEFAULTS = {name: field.kind_default for name, field in DECLARED.items() if field.kind_default is not None}
DEFAULTS = {
    name: info.get_default(call_default_factory=True) for name, info in JobSpec.model_fields.items()
} | KIND_DEFAULTS
PER_REQUEST = [name for name, field in DECLARED.items() if field.per_request]
CHECKED = {name: field.checked for name, field in DECLARED.items() if field.checked}
_OF_REQUIRES = {f"requires.{name}": field for name, field in declarations(Requires).items()}
NEW = frozenset(name for name, field in (DECLARED | _OF_REQUIRES).items() if field.is_new)

# These use the names that the fields have in a spec.
STORED = {field.stored_as or name: name for name, field in DECLARED.items() if field.route is not FieldRoute.QUEUE}
STORED_DEFAULTS = {key: DEFAULTS[name] for key, name in STORED.items()} | OMITTED_VALUES
_MUTABLE_DEFAULTS = {key: value for key, value in STORED_DEFAULTS.items() if isinstance(value, dict | list)}
SENT = [key for key, name in STORED.items() if DECLARED[name].route is not FieldRoute.RECORD]
ALWAYS_SENT = {key: DEFAULTS[name] for key, name in STORED.items() if DECLARED[name].route is FieldRoute.WORKER_ALWAYS}
IN_ARRAY = [key for key, name in STORED.items() if DECLARED[name].in_array]


def default_on_hang(values: Mapping[str, Any]) -> str:
    """Waiting is the purpose of services and sessions, and a job without a folder has no snapshot."""
    return "warn" if values["service"] or values["interactive"] or not values["folder"] else DEFAULTS["on_hang"]


def to_store(values: Mapping[str, Any]) -> dict[str, Any]:
    """The part of a spec that holds these values, which are keyed by the names of `JobSpec`."""
    return {key: values[name] for key, name in STORED.items() if values[name] != STORED_DEFAULTS[key]}


def with_defaults(spec: Mapping[str, Any], keys: Iterable[str] | None = None) -> dict[str, Any]:
    """The stored fields of a spec, or those with these keys, with defaults for the ones that it omits."""
    fields = STORED_DEFAULTS.copy()
    for key, default in _MUTABLE_DEFAULTS.items():
        fields[key] = default.copy()
    for key in spec.keys() & fields.keys():
        fields[key] = spec[key]
    return fields if keys is None else {key: fields[key] for key in keys}


def type_if_set(name: str) -> Any:
    """The annotation of a field of `JobSpec`, without ``| None``."""
    annotation = JobSpec.model_fields[name].annotation
    options = get_args(annotation)
    return options[0] if options[1:] == (NoneType,) else annotation


def stored_type(key: str) -> Any:
    """The type of a value in a spec, without the validators and limits that apply to input."""
    return get_type_hints(SimpleNamespace(__annotations__={key: type_if_set(STORED[key])}))[key]
