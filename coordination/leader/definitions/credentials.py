"""Seals the credentials of a jobs.yaml before it is applied (`coordination.jobs.sealing`). Blocks.

They are replaced in the file's text, so every voter reads its kinds without a key, and the jobs inherit sealed values.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator
from typing import Any

import yaml

from coordination.errors import InvalidInput
from coordination.jobs import sealing
from coordination.jobs.kinds import Kinds
from coordination.jobs.sealing import Seal

_NOT_SEALED = "a credential cannot be encrypted as it is written; put it on one line in quotes, or make it a secret"


def has_credentials(kinds: Kinds) -> bool:
    has_files = any(map(sealing.has_clear_credentials, kinds.folders.values()))
    return has_files or _sealed_text(kinds, lambda credential: "\0") != kinds.text


def sealed(kinds: Kinds, seal: Seal) -> Kinds:
    """Raises InvalidInput."""
    clear: dict[str, str] = {}

    def remember(credential: str) -> str:
        clear[value := seal(credential)] = credential
        return value

    text = _sealed_text(kinds, remember)
    try:
        restored = sealing.with_texts(_texts_of(text), lambda value: sealing.unsealed(value, clear))
    except yaml.YAMLError:
        raise InvalidInput("", _NOT_SEALED) from None
    if restored != sealing.with_texts(_texts_of(kinds.text), lambda value: sealing.unsealed(value, clear)):
        raise InvalidInput("", _NOT_SEALED)
    folders = {name: {**fields, **sealing.sealed_fields(fields, seal)} for name, fields in kinds.folders.items()}
    return Kinds.parse(text, is_accepted=True).with_folders(folders)


def _texts_of(text: str) -> Any:
    return yaml.load(text, yaml.BaseLoader)  # noqa: S506 - this loader builds only texts, lists and mappings


def _sealed_text(kinds: Kinds, seal: Seal) -> str:
    text, parts, position = kinds.text, [], 0
    changes = {node.start_mark.index: (node, value) for node, value in _values(kinds, seal) if value != node.value}
    for start, (node, value) in sorted(changes.items()):
        parts += [text[position:start], _rewritten(text[start : node.end_mark.index], node.value, value)]
        position = node.end_mark.index
    return sealing.sealed_source("".join([*parts, text[position:]]), seal)


def _values(kinds: Kinds, seal: Seal) -> Iterator[tuple[Any, str]]:
    """The nodes of variables and params, each with its sealed value. A param in a path is public. The marks of the C
    loader count bytes or characters, depending on its version, so Python's is used."""
    top = yaml.compose(kinds.text, yaml.BaseLoader)
    variables = list(_scalars(top, {"env"}))
    yield from ((node, sealing.sealed_variable(name, node.value, seal)) for name, node in variables)
    unfilled = {(name, node.value) for name, node in variables if "{" in node.value}
    public = {name for kind in kinds.by_name.values() for name in kind.params_of_names | kind.params_of_folder}
    for name, node in _scalars(top, {"params", "vary"}):
        if name not in public:
            yield node, sealing.sealed_param(name, node.value, unfilled, seal)


def _rewritten(source: str, old: str, new: str) -> str:
    """The source of a scalar with another value. Its anchor stays, and so do the numbers of the following lines."""
    before, found, after = source.rpartition(old)
    if found:
        return before + new + after
    anchor = f"{source.split()[0]} " if source.startswith("&") else ""
    return anchor + json.dumps(new) + "\n" * source.count("\n")


def _scalars(node: Any, keys: Collection[str], *, is_below: bool = False) -> Iterator[tuple[str, Any]]:
    """The names and the scalar nodes below each of these keys, also through aliases and in lists."""
    if isinstance(node, yaml.SequenceNode):
        for item in node.value:
            yield from _scalars(item, keys, is_below=is_below)
    elif isinstance(node, yaml.MappingNode):
        for key, value in node.value:
            if is_below:
                items = value.value if isinstance(value, yaml.SequenceNode) else [value]
                yield from ((key.value, item) for item in items if isinstance(item, yaml.ScalarNode))
            yield from _scalars(value, keys, is_below=key.value in keys or (is_below and key.value == "<<"))
