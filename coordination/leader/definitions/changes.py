"""Compares two definitions by their effect, so that comments and layout do not count. Pure."""

from __future__ import annotations

import json
import posixpath
from collections.abc import Iterator, Mapping
from typing import Annotated, Any, Literal, NotRequired

from typing_extensions import TypedDict

from config.credentials import comparable
from config.typed import Place, join
from coordination.jobs.kinds import RETRY_FIELDS, Kinds
from coordination.reads.masking import masked_texts
from coordination.responses import says

ROOT_DIGITS = 12


class DefinitionChange(TypedDict):
    """One difference between two definitions. The values of environment variables are left out."""

    action: Literal["add", "change", "remove"]
    path: Annotated[str, says("such as kinds.selfplay.params.games")]
    before: NotRequired[Any]
    after: NotRequired[Any]


def between(old: Kinds, new: Kinds) -> list[DefinitionChange]:
    return list(_compare(_effect(old), _effect(new), ()))


def between_folders(folder: str, old: Mapping[str, object], new: Mapping[str, object]) -> Iterator[DefinitionChange]:
    """`old` and `new` have a value for each file of the folder, which changes with its content."""
    for path in sorted({*old, *new}):
        if old.get(path) != new.get(path):
            yield {
                "action": "add" if path not in old else "remove" if path not in new else "change",
                "path": posixpath.join(folder, path),
            }


def _effect(kinds: Kinds) -> dict[str, Any]:
    effect = kinds.catalogue.model_dump(mode="json")
    for name, kind in effect["kinds"].items():
        kind["timeout_seconds"] = kinds.timeout_seconds(name)
        for field in set(RETRY_FIELDS) - kinds.by_name[name].model_fields_set:
            kind[field] = None  # a value that is given is binding, even if it equals the default
        uploaded = {at: kinds.folders[at] for at in sorted(kinds.by_name[name].folders) if at in kinds.folders}
        if uploaded:
            roots = ", ".join(fields["working_dir"][:ROOT_DIGITS] for fields in uploaded.values())
            kind["working_dir"] += f" (content {roots})"
        for field in ("links", "env_files"):
            kind[field] = {
                path if at == kinds.by_name[name].working_dir else posixpath.join(at, path): value
                for at, fields in uploaded.items()
                for path, value in fields.get(field, {}).items()
            }
    return effect


def _compare(old: Any, new: Any, place: Place) -> Iterator[DefinitionChange]:
    old_parts, new_parts = _parts(old), _parts(new)
    if old_parts is None or new_parts is None:
        if comparable(json.dumps(old)) == comparable(json.dumps(new)):  # unlike ==, this distinguishes 1 from true
            return
        change: DefinitionChange = {"action": "change", "path": join(*place)}
        is_private = place[-2] in ("env", "env_files")
        yield change if is_private else {**change, "before": masked_texts(old), "after": masked_texts(new)}
        return
    for key in old_parts | new_parts:
        if key not in old_parts:
            yield {"action": "add", "path": join(*place, key)}
        elif key not in new_parts:
            yield {"action": "remove", "path": join(*place, key)}
        else:
            yield from _compare(old_parts[key], new_parts[key], (*place, key))


def _parts(value: Any) -> dict[Any, Any] | None:
    """The items of a mapping, or of a list of jobs. None for a value that is compared as a whole."""
    if isinstance(value, list) and value and isinstance(value[0], dict):
        return dict(enumerate(value))
    return value if isinstance(value, dict) else None
