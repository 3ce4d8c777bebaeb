"""Generates the type stub of `coordination.jobs.stored`."""

from __future__ import annotations

import re
from pathlib import Path
from types import NoneType, UnionType
from typing import Any, Literal, Union, get_args, get_origin

from coordination.jobs import stored
from coordination.jobs.fields import SENT

FILE = Path(stored.__file__).with_suffix(".pyi")
_HEAD = """# Generated from `JobSpec` by `python -m p2p.reference`. Do not edit.
from collections.abc import Mapping, Sequence
from typing import Any, Literal

from typing_extensions import TypedDict

{imports}
CONVERTED: tuple[str, ...]
TYPES: dict[str, Any]
"""


def stub() -> str:
    imports: set[str] = set()
    fields = {key: f"    {key}: {_text(annotation, imports)}\n" for key, annotation in stored.TYPES.items()}
    # Jobs share the defaults, so their collections are read-only.
    sent = re.sub(r"\bdict\[", "Mapping[", "".join(fields[key] for key in SENT if key in fields))
    sent = re.sub(r"\blist\[", "Sequence[", sent)
    head = _HEAD.format(imports="".join(sorted(imports)))
    return f"{head}\nclass SentFields:\n{sent}\nclass StoredFields(TypedDict):\n{''.join(fields.values())}"


def _text(annotation: Any, imports: set[str]) -> str:
    """An annotation as source text. Adds the lines that it needs to `imports`."""
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin is Literal:
        return f"Literal{list(arguments)}".replace("'", '"')
    if origin is not None:
        texts = [_text(argument, imports) for argument in arguments]
        return " | ".join(texts) if origin in (Union, UnionType) else f"{origin.__name__}[{', '.join(texts)}]"
    if annotation.__module__ != "builtins":
        imports.add(f"from {annotation.__module__} import {annotation.__name__}\n")
    return "None" if annotation is NoneType else str(annotation.__name__)
