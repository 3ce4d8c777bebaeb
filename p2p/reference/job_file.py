"""Generates the JSON Schema of job files, for editors, from `JobSpec` and the options of ``p2pctl submit``."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any, get_args, get_origin, get_type_hints

from coordination.jobs.job import JobSpec
from p2p.api.server.openapi import normalized
from p2p.cli.submit.command import submit
from p2p.jobfile.job_flags import OF_COMMAND, field_of
from p2p.jobfile.job_keys import FREE, NEGATED
from p2p.jobfile.job_settings import MODIFIERS, OF_RUN

Schema = dict[str, Any]
FILE = Path(__file__).parents[2] / "docs" / "reference" / "job.schema.json"
_WORD: Schema = {"type": ["string", "number", "boolean"]}
_TYPES: dict[type, Schema] = {
    bool: {"enum": [True, False, "yes", "no", "on", "off"]},
    int: {"type": "integer"},
    float: {"type": "number"},
}
# Where a file accepts something else than the flag or the request does.
_IN_FILE: dict[str, Schema] = {
    "command": {
        "description": "The program and its arguments, as a list or one string. A string with shell syntax runs in sh.",
        "anyOf": [_WORD, {"type": ["array", "null"], "items": _WORD, "minItems": 1}],
    },
    "working_dir": {"description": "Directory to upload, relative to this file.", "type": ["string", "number", "null"]},
}
_COMPONENTS: Schema = {
    "description": "Programs that run as one job, by name. They inherit the other keys, and end with the first.",
    "type": "object",
    "patternProperties": {f"^{FREE}": {}},
    "additionalProperties": {"$ref": "#/$defs/Component"},
}
_OF_COMPONENT: Schema = {"count": {"description": "Number of copies (default: 1).", "type": "integer", "minimum": 1}}
_FIELD_ONLY = ("stdin", "array")  # the flag's help does not describe these keys


def text() -> str:
    return json.dumps(schema(), indent=2, ensure_ascii=False) + "\n"


def schema() -> Schema:
    spec = normalized(JobSpec.model_json_schema())
    keys: Schema = spec["properties"] | _IN_FILE
    fields = keys | {
        f"requires.{name}": property_schema for name, property_schema in spec["$defs"]["Requires"]["properties"].items()
    }
    for flag, (kind, help) in flags().items():
        if flag in MODIFIERS or flag in NEGATED or flag == "grid-file":
            keys[flag] = {"description": help, **_of_type(kind)}
        elif flag not in _FIELD_ONLY:
            field = {
                name: property_schema
                for name, property_schema in fields[field_of(flag)[0]].items()
                if name != "description"
            }
            has_choices = "enum" in field or kind in (int, float)
            keys[flag] = {"description": help, **(field if has_choices else {"anyOf": [field, _of_type(kind)]})}
    keys |= {key: {"description": help, **_of_type(bool)} for key, help in OF_RUN.items()}
    for name in ("params", "inputs", "outputs"):  # all its lines may be commented out
        keys[name] = {"description": keys[name]["description"], "anyOf": [keys[name], {"type": "null"}]}
    keys.pop("component")
    role = spec["$defs"]["ComponentField"]["properties"]
    own = {key: role[key] for key in ("follow", "reconnects")} | _OF_COMPONENT
    own |= {key: {"description": role[key]["description"], **_of_type(list[str])} for key in ("ports", "needs")}
    own |= {key: property_schema for key, property_schema in keys.items() if key not in ("array", "grid")}
    kinds = {"Job": dict(sorted((keys | {"components": _COMPONENTS}).items())), "Component": dict(sorted(own.items()))}
    job = {"$ref": "#/$defs/Job"}
    closed = {"patternProperties": {f"^{FREE}": {}, "^<<$": {}}, "additionalProperties": False}
    return {
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "Job file of p2pctl",
        "description": "One job, a list of jobs, or a list under `jobs`.",
        "if": {"type": "array"},
        "then": {"items": job},
        "else": {
            "if": {"required": ["jobs"]},
            "then": {"type": "object", "properties": {"jobs": {"type": "array", "items": job}}, **closed},
            "else": job,
        },
        "$defs": spec["$defs"]
        | {
            name: {"type": "object", "properties": property_schema, **closed} for name, property_schema in kinds.items()
        },
    }


def flags() -> dict[str, tuple[Any, str]]:
    """The type and help of each flag of ``submit`` that describes a job, by its name without dashes."""
    found: dict[str, tuple[Any, str]] = {}
    for hint in get_type_hints(submit, include_extras=True).values():
        for option in getattr(hint, "__metadata__", ())[:1]:
            kind = next(
                (argument for argument in get_args(hint.__origin__) if argument is not type(None)), hint.__origin__
            )
            if option.names:  # an argument has none
                found |= {name.removeprefix("--"): (kind, option.help) for name in option.names[0].split("/")}
    return {flag: about for flag, about in found.items() if flag not in OF_COMMAND}


def _of_type(kind: Any) -> Schema:
    if get_origin(kind) is list:
        return {"anyOf": [_WORD, {"type": ["array", "null"], "items": _WORD}]}
    return _TYPES.get(kind, {"type": ["string", "number"]})
