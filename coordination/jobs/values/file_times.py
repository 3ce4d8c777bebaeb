"""The text that stands for the modification times of a tree's files. Pure.

The queue stores this text beside a root and passes it on, but never decodes it (`p2p.transfer.times`). The times of a
small tree are in the text itself. Those of a larger one are in a tree of their own, which the text names. Specs and
journal entries thus stay small.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

MAX_CHARS = 1_024
TREE = "tree:"  # before the root of the tree that has the times
PATTERN = re.compile(rf"[A-Za-z0-9+/=]{{1,{MAX_CHARS}}}|{TREE}[0-9a-f]{{64}}")


def valid(text: object) -> str:
    """The text, or "" if it is invalid. Files without times are still usable, so this is no error."""
    return text if isinstance(text, str) and PATTERN.fullmatch(text) else ""


def root_of(text: str) -> str | None:
    """The root of the tree that has the times, if the text names one."""
    return text.removeprefix(TREE) if text.startswith(TREE) else None


def roots_of(texts: Iterable[str]) -> list[str]:
    return [root for root in map(root_of, texts) if root is not None]
