"""Seals the credentials of a jobs.yaml before it is applied (`coordination.jobs.sealing`). Blocks.

They are replaced in the file's text, so every voter reads its kinds without a key, and the jobs inherit sealed values.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import yaml

from coordination.errors import InvalidInput
from coordination.jobs import sealing
from coordination.jobs.kinds import Kinds
from coordination.jobs.sealing import Seal

_NOT_SEALED = "a credential cannot be encrypted as it is written; put it on one line in quotes, or make it a secret"


def has_credentials(kinds: Kinds) -> bool:
    has_files = any(map(sealing.has_clear_credentials, kinds.folders.values()))
    return has_files or _sealed_text(kinds.text, lambda credential: "\0") != kinds.text


def sealed(kinds: Kinds, seal: Seal) -> Kinds:
    """Raises InvalidInput."""
    clear: dict[str, str] = {}

    def remember(credential: str) -> str:
        clear[value := seal(credential)] = credential
        return value

    text = _sealed_text(kinds.text, remember)
    try:
        restored = sealing.with_texts(_texts_of(text), lambda value: sealing.unsealed(value, clear))
    except yaml.YAMLError:
        raise InvalidInput("", _NOT_SEALED) from None
    if restored != sealing.with_texts(_texts_of(kinds.text), lambda value: sealing.unsealed(value, clear)):
        raise InvalidInput("", _NOT_SEALED)
    folders = {name: {**fields, **sealing.sealed_fields(fields, seal)} for name, fields in kinds.folders.items()}
    return Kinds.parse(text).with_folders(folders)


def _texts_of(text: str) -> Any:
    return yaml.load(text, yaml.BaseLoader)  # noqa: S506 - this loader builds only texts, lists and mappings


def _sealed_text(text: str, seal: Seal) -> str:
    """The marks of the C loader count bytes or characters, depending on its version, so Python's is used."""
    variables = {node.start_mark.index: (name, node) for name, node in _variables(yaml.compose(text, yaml.BaseLoader))}
    parts, position = [], 0
    for start, (name, node) in sorted(variables.items()):
        if (value := sealing.sealed_variable(name, node.value, seal)) != node.value:
            parts += [text[position:start], _rewritten(text[start : node.end_mark.index], node.value, value)]
            position = node.end_mark.index
    return sealing.sealed_source("".join([*parts, text[position:]]), seal)


def _rewritten(source: str, old: str, new: str) -> str:
    """The source of a scalar with another value. Its anchor stays, and so do the numbers of the following lines."""
    before, found, after = source.rpartition(old)
    if found:
        return before + new + after
    anchor = f"{source.split()[0]} " if source.startswith("&") else ""
    return anchor + json.dumps(new) + "\n" * source.count("\n")


def _variables(node: Any, *, is_env: bool = False) -> Iterator[tuple[str, Any]]:
    """The names and the scalar nodes below every key `env`, also through aliases."""
    if isinstance(node, yaml.SequenceNode):
        for item in node.value:
            yield from _variables(item, is_env=is_env)
    elif isinstance(node, yaml.MappingNode):
        for key, value in node.value:
            if not isinstance(value, yaml.ScalarNode):
                yield from _variables(value, is_env=key.value == "env" or (is_env and key.value == "<<"))
            elif is_env:
                yield key.value, value
