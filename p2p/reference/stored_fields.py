"""Generates the type stubs of `coordination.jobs.stored`, and of the record that clients receive."""

from __future__ import annotations

import re
from collections.abc import Container, Mapping
from pathlib import Path
from types import NoneType, UnionType
from typing import Any, Literal, NotRequired, Union, get_args, get_origin, get_type_hints

from coordination.jobs import records, stored
from coordination.jobs.fields import SENT

FILE = Path(stored.__file__).with_suffix(".pyi")
RECORD_FILE = FILE.with_name("any_record.pyi")
_HEAD = "# Generated from `JobSpec` by `python -m p2p.reference`. Do not edit.\n# ruff: noqa: I001\n"


def stub() -> str:
    imports = {"from collections.abc import Mapping, Sequence", "from typing import Any"}
    # Jobs share the defaults, so their collections are read-only.
    sent = _members({key: stored.TYPES[key] for key in SENT if key in stored.TYPES}, imports)
    sent = re.sub(r"\blist\[", "Sequence[", re.sub(r"\bdict\[", "Mapping[", sent))
    parts = ["CONVERTED: tuple[str, ...]\nTYPES: dict[str, Any]\n", f"class SentFields:\n{sent}"]
    for shape in (stored.SpecFields, stored.RecordFields, stored.ArrayFields, stored.ClaimedFields):
        hints = get_type_hints(shape)
        optional = shape.__optional_keys__ if shape.__total__ else ()
        total = "" if shape.__total__ else ", total=False"
        parts.append(f"class {shape.__name__}(TypedDict{total}):\n{_members(hints, imports, optional)}")
    return _file(imports, parts)


def record_stub() -> str:
    """`AnyRecord` has every key of the record of a job, an array or a member to come, and requires none."""
    hints: dict[str, Any] = {}
    for shape in get_args(records.Found):
        for key, hint in get_type_hints(shape).items():
            hints[key] = hints.get(key, hint) | hint if hints.get(key, hint) != hint else hint
    hints["array"] = Any  # a member's place in its array, or an array's indexes
    imports = set[str]()
    sources = f'_Sources = TypedDict("_Sources", {{"from": {_text(hints.pop("from"), imports)}}}, total=False)\n'
    return _file(imports, [sources, f"class AnyRecord(_Sources, total=False):\n{_members(hints, imports)}"])


def _file(imports: set[str], parts: list[str]) -> str:
    lines = sorted({*imports, "from typing_extensions import TypedDict"})
    return "\n".join([_HEAD + "".join(f"{line}\n" for line in lines), *parts])


def _members(hints: Mapping[str, Any], imports: set[str], optional: Container[str] = ()) -> str:
    texts = {key: _text(NotRequired[hint] if key in optional else hint, imports) for key, hint in hints.items()}
    return "".join(f"    {key}: {text}\n" for key, text in texts.items())


def _text(annotation: Any, imports: set[str]) -> str:
    """An annotation as source text. Adds the lines that it needs to `imports`."""
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin in (Union, UnionType):
        return " | ".join(_text(argument, imports) for argument in arguments)
    named = origin or annotation
    if named.__module__ != "builtins":
        imports.add(f"from {named.__module__} import {named.__name__}")
    if origin is Literal:
        return f"Literal{list(arguments)}".replace("'", '"')
    if origin is not None:
        return f"{origin.__name__}[{', '.join(_text(argument, imports) for argument in arguments)}]"
    return "None" if annotation is NoneType else str(annotation.__name__)
