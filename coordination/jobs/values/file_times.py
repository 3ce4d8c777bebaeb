"""The text that stands for the modification times of a tree's files. Pure.

The queue stores this text beside a root and passes it on, but never decodes it (`p2p.transfer.times`). The times of a
small tree are in the text itself. Those of a larger one are in a tree of their own, which the text names. Specs and
journal entries thus stay small.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

MAX_CHARS = 1_024
TREE = "tree:"  # before the root of the tree that has the times
PATTERN = re.compile(rf"[A-Za-z0-9+/=]{{1,{MAX_CHARS}}}|{TREE}[0-9a-f]{{64}}")
_KEYS = ("times", "times_of_trees")  # of an input and of a source


def valid(text: object) -> str:
    """The text, or "" if it is invalid. Files without times are still usable, so this is no error."""
    return text if isinstance(text, str) and PATTERN.fullmatch(text) else ""


def root_of(text: str) -> str | None:
    """The root of the tree that has the times, if the text names one."""
    return text.removeprefix(TREE) if text.startswith(TREE) else None


def roots_of(inputs: Iterable[Mapping[str, Any]]) -> list[str]:
    """The trees that have the times of these inputs and sources."""
    texts = (valid(text) for given in inputs for text in _texts(given) if str(text).startswith(TREE))
    return sorted(set(filter(None, map(root_of, texts))))


def _texts(given: Mapping[str, Any]) -> Iterator[object]:
    yield given.get("times")
    for row in given.get("window", ()):
        yield from row[2:3]
    for ranks in given.get("times_of_trees", {}).values():
        yield from ranks.values()


def without(inputs: Mapping[str, Mapping[str, Any]]) -> dict[str, Any]:
    """Inputs or sources, by path, without their times."""
    return {path: {key: given[key] for key in given if key not in _KEYS} for path, given in inputs.items()}
