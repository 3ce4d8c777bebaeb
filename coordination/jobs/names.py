"""Matches nodes and GPU models by the names that users write (``a100``, ``RTX-4090``, ``A100-80GB``).

Matching ignores case, and whether parts are joined by spaces, dashes or nothing. A memory size at the end of a model
name may appear later in the GPU's own name. Any text other than names separated by ``|`` is used as a case-insensitive
regular expression.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache

from coordination.wording import few

MOST_NAMED = 8
_NAMES = re.compile(r"[A-Za-z0-9 _|-]+")
_PART = re.compile(r"[A-Za-z]+|[0-9]+|[ _-]+")
_MEMORY = re.compile(r"(.*[A-Za-z0-9])[ _-]+([0-9]+) ?(?:G|GB|GiB)", re.IGNORECASE)
_JOINTS = re.compile(r"[\s._-]+")


@lru_cache(maxsize=1024)
def model_pattern(model: str) -> re.Pattern[str]:
    """The pattern to search in the names of GPUs."""
    loose = "|".join(map(_loosely, model.split("|"))) if _NAMES.fullmatch(model) else model
    return re.compile(loose, re.IGNORECASE)


def _loosely(name: str) -> str:
    """The pattern for one name. It has at most one wildcard repeat, so matching cannot backtrack excessively."""
    memory = _MEMORY.fullmatch(name)
    if memory is not None:
        return rf"{_joined(memory[1])}(?:[ _-].*)?[ _-]{memory[2]} ?G"
    return _joined(name)


def _joined(name: str) -> str:
    parts = _PART.findall(name)
    found = ""
    for n, part in enumerate(parts):
        before = parts[n - 1] if n else ""
        if part[0] in " _-":
            found += "[ _-]*" if 0 < n < len(parts) - 1 else "[ _-]"
        elif before.isdigit() or (before.isalpha() and len(before) > 1):
            found += f"[ _-]?{part}"  # matches 3090Ti and RTX4090, but T4 must not match GT 430
        else:
            found += part
    return found


def shortened_list(names: Iterable[str]) -> str:
    """A sorted, truncated list of names, for error messages."""
    return few(sorted(set(names) - {""}), MOST_NAMED)


class NameIndex:
    """Looks up existing names, ignoring case and separators."""

    def __init__(self, names: Iterable[str]) -> None:
        self._own = set(names)
        self._alike: dict[str, list[str]] = {}
        for name in self._own:
            self._alike.setdefault(_bare(name), []).append(name)

    def __getitem__(self, name: str) -> str:
        """The existing name that is meant, if exactly one fits; else the name that was given."""
        alike = self._alike.get(_bare(name), ())
        return alike[0] if name not in self._own and len(alike) == 1 else name


def _bare(name: str) -> str:
    return _JOINTS.sub("", name).lower()
