"""Generates the type stub from which editors and type checkers learn the keywords of `p2p.Client`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from coordination.jobs.job import JobSpec
from p2p.client.fields import keywords

FILE = Path(__file__).parents[1] / "client" / "keyword_types.pyi"
_HEAD = """# Generated from `JobSpec` by `python -m p2p.reference`. Do not edit.
from collections.abc import Mapping, Sequence
from os import PathLike
from typing import TypedDict

class Fields(TypedDict, total=False):
"""
_SCALARS = {"string": "str", "integer": "int", "number": "float", "boolean": "bool"}
_PATHS = "Sequence[str | PathLike[str]] | str | PathLike[str]"
_SOURCES = "Mapping[str, Mapping[str, str] | str] | Sequence[str] | str"


def stub() -> str:
    job = JobSpec.model_json_schema()
    schemas = job["properties"] | job["$defs"]["Requires"]["properties"]
    types = {name: _type(schemas[name]) for name in keywords() if name in schemas}
    types |= {"outputs": _PATHS, "from_": _SOURCES}
    return _HEAD + "".join(f"    {name}: {text}\n" for name, text in types.items())


def _type(schema: dict[str, Any]) -> str:
    """The Python type for a JSON schema, including the alternatives that it lists under ``x-or``."""
    options = [
        _type(variant)
        for variant in (*schema.get("anyOf", ()), *schema.get("x-or", ()))
        if variant.get("type") != "null"
    ]
    if schema.get("type") == "array":
        options.insert(0, f"Sequence[{_type(schema['items'])}]")
    elif schema.get("type") == "object":
        (values,) = schema.get("patternProperties", {}).values() or [schema["additionalProperties"]]
        options.insert(0, f"Mapping[str, {_type(values)}]")
    elif "type" in schema:
        options.insert(0, _SCALARS[schema["type"]])
    return " | ".join(dict.fromkeys(options))
