"""Renders the fields of a JSON Schema as a Markdown table."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from typing import Any

WORDS = {"string": "text", "integer": "whole number", "number": "number", "boolean": "true or false", "null": "null"}
UNITS = {"seconds": "s", "hours": "h", "mb": "MiB", "gb": "GiB", "percent": "%", "bytes": "bytes", "ms": "ms"}


def table(head: Iterable[str], rows: Iterable[Iterable[str]]) -> list[str]:
    """Returns the lines of a Markdown table, followed by an empty line."""
    names = list(head)
    lines = [_row(names), _row("---" for _ in names), *(_row(row) for row in rows)]
    return [*lines, ""]


def _row(cells: Iterable[str]) -> str:
    return "| " + " | ".join(plain(cell).replace("|", "\\|").replace("\n", " ") for cell in cells) + " |"


def plain(text: str) -> str:
    """Escapes ``<`` outside of code, so that Markdown does not take it for markup."""
    return "`".join(part if n % 2 else part.replace("<", "&lt;") for n, part in enumerate(text.split("`")))


def rows_of(schema: dict[str, Any], *, defaults: bool) -> Iterator[list[str]]:
    """A row for each field: ``[name, type, default, description]``, or without the default."""
    required = schema.get("required", ())
    for name, field in schema.get("properties", {}).items():
        meaning = field.get("description", "")
        row = [f"`{name}`", type_of(field, name)]
        if defaults:
            row.append("**required**" if name in required else value_of(field.get("default", _empty(field))))
        elif name not in required:
            meaning = f"*Optional.* {meaning}".strip()
        yield [*row, meaning]


def _empty(field: dict[str, Any]) -> Any:
    """Returns the default of a list or mapping field, which the schema omits. None for other fields."""
    kinds = [variant.get("type") for variant in (field, *field.get("anyOf", ()))]
    return next(({"array": [], "object": {}}[kind] for kind in kinds if kind in ("array", "object")), None)


def value_of(value: Any) -> str:
    return f"`{json.dumps(value, ensure_ascii=False)}`"


def type_of(schema: dict[str, Any], name: str = "") -> str:
    """The type in words: ``whole number, 0 to 100``, ``list of [Gpu](#gpu)``, ``text or null``."""
    if "$ref" in schema:
        return link(schema["$ref"])
    if "anyOf" in schema:
        kinds = list(dict.fromkeys(type_of(variant, name) for variant in schema["anyOf"]))
        return " or ".join(kinds)
    if "enum" in schema or "const" in schema:
        return ", ".join(f"`{value}`" for value in schema.get("enum", [schema.get("const")]))
    kind = schema.get("type")
    if kind == "array":
        items = schema.get("items", {})
        return f"list of {type_of(items)}{_between(schema, 'minItems', 'maxItems')}" if items else "list"
    if kind == "object":
        values = schema.get("additionalProperties")
        inner = type_of(values) if isinstance(values, dict) and values else "anything"
        return f"mapping to {inner}{_between(schema, 'minProperties', 'maxProperties')}"
    words = WORDS.get(str(kind), "any JSON value")
    if kind == "string":
        return words + _between(schema, "minLength", "maxLength", of=" characters")
    if kind in ("integer", "number"):
        return f"{words}{_bounds(schema)}{_unit(name)}"
    return words


def link(reference: str) -> str:
    """Returns a Markdown link to the section of a schema."""
    name = reference.rpartition("/")[2]
    return f"[{name}](#{name.lower()})"


def _unit(name: str) -> str:
    unit = UNITS.get(name.rpartition("_")[2])
    return f", {unit}" if unit else ""


def _bounds(schema: dict[str, Any]) -> str:
    least, above = schema.get("minimum"), schema.get("exclusiveMinimum")
    most = schema.get("maximum")
    low = f"above {above:,}" if above is not None else f"{least:,}" if least is not None else ""
    if most is None:
        return f", {low}" if above is not None else f", {low} or more" if low else ""
    return f", {low} to {most:,}" if low else f", at most {most:,}"


def _between(schema: dict[str, Any], least: str, most: str, of: str = "") -> str:
    low, high = schema.get(least), schema.get(most)
    if high is None:
        return ""
    return f", {low:,} to {high:,}{of}" if low else f", at most {high:,}{of}"
