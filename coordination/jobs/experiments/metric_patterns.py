"""Validates the job field ``metrics``, which maps names to regular expressions for a job's output."""

from __future__ import annotations

import difflib
import re
import warnings
from collections.abc import Collection
from re import _parser  # type: ignore[attr-defined]
from typing import Any

MOST_PATTERNS, LONGEST_PATTERN = 20, 500
EXAMPLE = "val=val loss ([0-9.]+)"
_NAME = re.compile(r"[\w@./-]{1,100}")


def by_name(value: Any) -> Any:
    """Turns ``NAME=PATTERN``, or a list of those, into a mapping."""
    items = [value] if isinstance(value, str) else value
    if not isinstance(items, list) or not all(isinstance(item, str) for item in items):
        return value
    patterns: dict[str, str] = {}
    for name, equals, pattern in (item.partition("=") for item in items):
        if not equals:
            raise ValueError(f"{name[:60]!r} is not NAME=PATTERN, such as {EXAMPLE!r}; files need no pattern")
        if name in patterns:
            raise ValueError(f"{name[:60]!r} is given twice")
        patterns[name] = pattern
    return patterns


def checked(patterns: dict[str, str]) -> dict[str, str]:
    if len(patterns) > MOST_PATTERNS:
        raise ValueError(f"a job has at most {MOST_PATTERNS} patterns")
    for name, pattern in patterns.items():
        if not _NAME.fullmatch(name):
            raise ValueError(
                f"{name[:60]!r} is not a name of letters, digits and _ . / - @; write NAME=PATTERN, such as {EXAMPLE!r}"
            )
        if not _groups(name, pattern):
            raise ValueError(f"the pattern of {name!r} needs parentheses around the number, as in {EXAMPLE!r}")
    return patterns


def similar(metric: str, names: Collection[str]) -> list[str]:
    """The names that `metric` may be a misspelling or an abbreviation of, the closest first."""
    close = difflib.get_close_matches(metric, names, cutoff=0.8)
    return [*close, *(name for name in names if metric.lower() in name.lower())]


def misspelled(field: str, metric: str, patterns: Collection[str]) -> list[str]:
    """A warning if the metric has no pattern but resembles one. It is no error, because a file may have that metric."""
    if metric in patterns or not (close := similar(metric, patterns)):
        return []
    return [f"{field}: no pattern is named {metric!r} (did you mean {close[0]}?), so it must come from a file"]


def _groups(name: str, pattern: str) -> int:
    """The number of groups. The pattern is only parsed, because compiling a short one can take a second."""
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # about syntax whose meaning may change
            return int(_parser.parse(pattern).state.groups) - 1
    except (re.error, OverflowError, RecursionError) as error:
        raise ValueError(f"the pattern of {name!r} is not a regular expression: {error}") from None
