"""The fields of a job as Python keywords: those of `JobSpec`, and those of `Requires` without the nesting."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from functools import cache
from pathlib import PurePath
from typing import TYPE_CHECKING, Any

from coordination.errors import InvalidInput

if TYPE_CHECKING:
    from p2p.client.keyword_types import Fields as Fields
else:
    Fields = dict


@cache
def keywords() -> dict[str, bool]:
    """Maps each keyword to whether it belongs in ``requires``."""
    from coordination.jobs.fields import DECLARED  # pydantic is slow to import
    from coordination.jobs.requirements import Requires

    own = ["from_" if name == "from" else name for name, field in DECLARED.items() if field.is_keyword]
    return dict.fromkeys(Requires.model_fields, True) | dict.fromkeys(own, False)


def body_of(fields: Mapping[str, Any]) -> dict[str, Any]:
    """The request body for a job with these keywords. Raises InvalidInput for an unknown keyword."""
    body: dict[str, Any] = {}
    requires: dict[str, Any] = {}
    for name, value in fields.items():
        if name not in keywords():
            raise InvalidInput(name, f"there is no such field; there are: {', '.join(sorted(keywords()))}")
        (requires if keywords()[name] else body)[name] = value
    if "from_" in body:
        body["from"] = body.pop("from_")
    if "outputs" in body:
        body["outputs"] = _paths(body["outputs"])
    if isinstance(words := body.get("resume_with"), list | tuple):
        body["resume_with"] = [word.as_posix() if isinstance(word, PurePath) else word for word in words]
    if body.get("grid") is not None:
        body["grid"] = _plain(body["grid"])
    return {**body, **({"requires": requires} if requires else {})}


def _plain(value: Any) -> Any:
    """A grid with lists in place of tuples, ranges and NumPy arrays, and with text in place of other objects."""
    if isinstance(value, Mapping):
        return {name: _plain(nested) for name, nested in value.items()}
    if isinstance(value, Iterable) and not isinstance(value, str | bytes):
        return [_plain(nested) for nested in value]
    return value if value is None or isinstance(value, bool) else str(value)


def _paths(value: Any) -> list[str]:
    """One path or several, as a list of strings. Raises InvalidInput."""
    many = isinstance(value, Iterable) and not isinstance(value, str | bytes | Mapping)
    try:
        return [os.fsdecode(path) for path in (value if many else [value])]
    except TypeError:
        raise InvalidInput("outputs", "must be a path or a list of paths") from None
