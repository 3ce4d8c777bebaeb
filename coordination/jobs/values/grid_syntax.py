"""The field `grid` as people write it, and its normal form. Pure.

In the normal form every value is text. A grid is either a mapping from each name to its list of values or to a range
such as ``loguniform(1e-5,1e-2)``, or a list of rows. `coordination.jobs.grids` derives the members from it.
"""

from __future__ import annotations

import re
from collections import Counter
from decimal import Decimal
from typing import Any, NamedTuple

from coordination.jobs.limits import MAX_JOB_BYTES, least_bytes

Axes = dict[str, list[str] | str]
Rows = list[dict[str, str]]

MAX_NAMES = 100
MAX_VALUE_CHARS = 10_000
NAME = re.compile(r"[A-Za-z][A-Za-z0-9_.-]{0,63}")
RANGES = "uniform(LOW,HIGH), loguniform(LOW,HIGH), randint(LOW,HIGH) and choice(A,B,…)"
_NUMBER = r"[+-]?(?:[0-9]{1,20}(?:\.[0-9]{0,20})?|\.[0-9]{1,20})(?:[eE][+-]?[0-9]{1,2})?"
_CALL = re.compile(rf"([A-Za-z_]+) *\( *({_NUMBER}) *, *({_NUMBER}) *\)")
_RANGE_START = re.compile(r"(?:uniform|loguniform|randint|choice) *\(")
_QUOTED = re.compile(r' *"([^"]*+(?:""[^"]*+)*)" *(?=,|\Z)')
_MARK = re.compile(r"\\,|[,()\[\]{}]")
_NOT_FOR_A_PROCESS = re.compile("[\0\ud800-\udfff]")


class Range(NamedTuple):
    """A distribution from which values are drawn. Both bounds can be drawn."""

    kind: str  # uniform, loguniform or randint
    low: Decimal
    high: Decimal


def normalize(grid: Any) -> Axes | Rows:
    """The normal form of a grid. Raises ValueError with a message for the user."""
    if not isinstance(grid, dict | list):
        raise ValueError("must be a mapping such as {lr: [1e-3, 1e-2]}, or a list of rows such as [{lr: 1e-3}]")
    if not grid:
        raise ValueError("is empty; give at least one name with a value")
    if isinstance(grid, list):
        if least_bytes(grid, MAX_JOB_BYTES) > MAX_JOB_BYTES:
            raise ValueError(too_many_rows(len(grid)))
        return _rows(grid)
    axes = {}
    for name, values in grid.items():  # values first: a range that YAML has cut in two also leaves an invalid name
        try:
            axes[name] = _axis(values)
        except ValueError as error:
            raise ValueError(f"{str(name)[:64]}: {error}") from None
    check_names(list(axes))
    if least_bytes(axes, MAX_JOB_BYTES) > MAX_JOB_BYTES:
        raise ValueError(f"its values do not fit into a job of {MAX_JOB_BYTES >> 20} MiB; list fewer, or give a range")
    return axes


def too_many_rows(count: int) -> str:
    """Samples are no remedy, because the job holds all rows from which they are drawn."""
    return (
        f"has {count:,} rows, which do not fit into a job of {MAX_JOB_BYTES >> 20} MiB; submit them in several parts, "
        "or use an array whose runs each read their own row from a file"
    )


def check_names(names: list[Any]) -> None:
    if not 0 < len(names) <= MAX_NAMES:
        raise ValueError(f"must have 1 to {MAX_NAMES} names, but has {len(names)}")
    for name in names:
        if not isinstance(name, str) or not NAME.fullmatch(name):
            raise ValueError(f"{str(name)[:70]!r} is not a name: use a letter, then letters, digits and _ . -")
        if name == "array_index":
            raise ValueError("array_index is the number of the run and cannot be given")


def parse_range(text: str) -> Range:
    """Raises ValueError."""
    match = _CALL.fullmatch(text)
    if match is None or match[1] not in ("uniform", "loguniform", "randint"):
        if ")" not in text:
            raise ValueError(f"{text[:40]!r} has no closing parenthesis; inside [ ] or {{ }} of YAML, quote a range")
        raise ValueError(f'{text[:40]!r} is not a range; there are {RANGES}; put a literal value in "double quotes"')
    found = Range(match[1], Decimal(match[2]), Decimal(match[3]))
    if found.low >= found.high:
        raise ValueError(f"in {text}, the first number must be less than the second")
    if found.kind == "loguniform" and found.low <= 0:
        raise ValueError(f"in {text}, both numbers must be above 0")
    if found.kind == "randint" and not all(bound == int(bound) and abs(int(bound)) < 1 << 64 for bound in found[1:]):
        raise ValueError(f"in {text}, both numbers must be whole numbers of at most 64 bits")
    return found


def split(text: str) -> list[str]:
    """Splits values at commas, except inside brackets, in a value in double quotes, and after a backslash."""
    values: list[str] = []
    at = 0
    while at <= len(text):
        if quoted := _QUOTED.match(text, at):
            value, end = quoted[1].replace('""', '"'), quoted.end()
        else:
            end = _end_of_value(text, at)
            value = text[at:end].strip().replace("\\,", ",")
            if not value:
                raise ValueError('has an empty value; remove the extra comma, or write "" if that is intended')
            if _RANGE_START.match(value):
                raise ValueError("a range cannot be one of several values")
        values.append(value)
        at = end + 1
    return values


def _end_of_value(text: str, start: int) -> int:
    depth = 0
    for mark in _MARK.finditer(text, start):
        if mark[0] == "," and not depth:
            return mark.start()
        depth = max(depth + (mark[0] in "([{") - (mark[0] in ")]}"), 0)
    if depth and "," in text[start:]:
        raise ValueError(f'{text[start : start + 40]!r} has an unclosed bracket; put the value in "double quotes"')
    return len(text)


def _axis(given: Any) -> list[str] | str:
    if isinstance(given, str) and (text := given.strip()):
        if text.startswith("choice(") and text.endswith(")"):
            values = split(text[len("choice(") : -1])
        elif _RANGE_START.match(text) or _CALL.fullmatch(text):
            parse_range(text)
            return text
        else:
            values = split(text)
    elif given is None or given == [] or isinstance(given, str):
        raise ValueError("has no values")
    else:
        values = given if isinstance(given, list) else [given]
    values = [_text(value) for value in values]
    if any(_RANGE_START.match(value) and ")" not in value for value in values):
        raise ValueError("a range is written without [ ]")
    value, times = Counter(values).most_common(1)[0]
    if times > 1:
        raise ValueError(f"{value[:40]!r} is given twice; to repeat runs, add a name such as seed=1,2,3")
    return values


def _rows(given: list[Any]) -> Rows:
    if not all(isinstance(row, dict) for row in given):
        raise ValueError("as a list, it must have one mapping for each run, such as [{lr: 1e-3, bs: 32}]")
    names = list(given[0])
    check_names(names)
    numbers: dict[tuple[str, ...], int] = {}
    for number, row in enumerate(given, 1):
        if odd := row.keys() ^ given[0].keys():
            raise ValueError(f"only one of rows 1 and {number} has {min(map(str, odd))[:64]}; all need the same names")
        try:
            values = tuple(_text(row[name]) for name in names)
        except ValueError as error:
            raise ValueError(f"row {number}: {error}") from None
        if numbers.setdefault(values, number) != number:
            raise ValueError(f"rows {numbers[values]} and {number} are the same; to repeat runs, add a seed to each")
    return [dict(zip(names, values, strict=True)) for values in numbers]


def _text(value: Any) -> str:
    """A value as text. A number from a file keeps the way it was written."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int | float):
        return str(getattr(value, "written", value))
    if not isinstance(value, str):
        raise ValueError("a value must be text or a number; put null, lists and mappings in quotes")
    if len(value) > MAX_VALUE_CHARS:
        raise ValueError(f"a value has at most {MAX_VALUE_CHARS:,} characters")
    if _NOT_FOR_A_PROCESS.search(value):
        raise ValueError("a value must not contain a NUL character or a lone surrogate")
    return value
