"""The members of a grid: the values of each, and its spec. Pure.

A grid is an array with the indexes 1 to N. Its template holds the grid (`grid_syntax`), and the state machine derives
each member when it creates it. Every voter must derive the same member, and a seed must give the same runs in every
release. Samples therefore come from SHA-256 and decimal arithmetic, and not from `random` or the platform's `exp`.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Container, Mapping
from decimal import ROUND_HALF_EVEN, Context, Decimal
from hashlib import sha256
from typing import Any

from config.credentials import without_sealed
from config.urls import without_passwords
from coordination.jobs.values.grid_syntax import Axes, Range, Rows, parse_range
from coordination.jobs.values.indexes import MAX_MEMBERS, PLACEHOLDER
from coordination.wording import param_text

KEYS = ("grid", "samples", "seed")  # in the spec of an array, but not in those of its members
MAX_NAME_CHARS = 200
DIGITS = 4  # significant digits of a drawn number; a narrow range gets more
FIELD = re.compile(r"\{([A-Za-z_][A-Za-z0-9_.-]*)\}")
_EXACT = Context(prec=28, rounding=ROUND_HALF_EVEN)


class Grid:
    """The values of each run of a grid in normal form."""

    def __init__(self, grid: Axes | Rows, samples: int | None = None, seed: int | None = None) -> None:
        """Raises ValueError if the grid has too many runs or does not fit `samples`. Nothing is expanded."""
        self._samples, self._seed = samples, seed
        self._rows = grid if isinstance(grid, list) else []
        axes = grid if isinstance(grid, dict) else {}
        self._axes = {name: parse_range(axis) if isinstance(axis, str) else axis for name, axis in axes.items()}
        self.names = list(axes or self._rows[0])
        self._counts = {name: _count(axis) for name, axis in self._axes.items()}
        self._combinations = len(self._rows) or math.prod(self._counts.values())  # 0: a range is continuous
        self.size = samples or self._combinations
        ranged = next((name for name, axis in self._axes.items() if isinstance(axis, Range)), None)
        if ranged and not samples:
            raise ValueError(f"grid: {ranged} is a range, so give the number of runs to draw (--samples)")
        if self.size > MAX_MEMBERS:
            factors = " x ".join(f"{count:,}" for count in list(self._counts.values()) or [self.size])
            raise ValueError(f"grid: has {factors} runs, but the limit is {MAX_MEMBERS:,}; draw some with --samples")
        if 0 < self._combinations < self.size:
            raise ValueError(f"samples: is {samples:,}, but the grid has only {self._combinations:,} combinations")

    def row(self, index: int) -> dict[str, str]:
        """The values of the member with this index. Without samples, the last name varies fastest."""
        if not self._combinations:
            return {name: _value(axis, _draw(self._seed, name, index)) for name, axis in self._axes.items()}
        number = _shuffled(index - 1, self._combinations, self._seed) if self._samples else index - 1
        if self._rows:
            return self._rows[number]
        positions = {}
        for name in reversed(self.names):
            number, positions[name] = divmod(number, self._counts[name])
        return {name: _value(axis, positions[name]) for name, axis in self._axes.items()}

    def values(self, name: str) -> list[str]:
        """The distinct values of a name. For a range, its bounds and one drawn value."""
        axis = self._axes.get(name)
        if isinstance(axis, Range):
            return [str(axis.low), str(axis.high), _value(axis, _draw(self._seed, name, 1))]
        return axis or list(dict.fromkeys(row[name] for row in self._rows))


class Template:
    """The spec of a grid's array, from which the specs of its members are made."""

    def __init__(self, spec: Mapping[str, Any]) -> None:
        self._grid = Grid(*(spec.get(key) for key in KEYS))  # type: ignore[arg-type]
        self._labels = labels_of(spec)
        self._shared = json.dumps({key: value for key, value in spec.items() if key not in KEYS})

    @classmethod
    def of(cls, spec: bytes) -> Template | None:
        """None if the array is not a grid."""
        carried = json.loads(spec) if b'"grid":' in spec else {}
        return cls(carried) if "grid" in carried else None

    def member(self, index: int) -> bytes:
        shared = json.loads(self._shared.replace(PLACEHOLDER, str(index)))
        return json.dumps(with_values(shared, self._grid.row(index), self._labels), separators=(",", ":")).encode()


def with_values(spec: Mapping[str, Any], row: Mapping[str, str], labels: Container[str]) -> dict[str, Any]:
    """The spec of one run. Its command is filled from `params` and `row` in one pass, so no value is read again."""
    params = spec.get("params", {})
    texts = {name: param_text(value) for name, value in params.items() if name.isidentifier()} | dict(row)
    own = {
        "command": [fill(part, texts) for part in spec["command"]],
        "name": member_name(spec.get("name"), row, labels),
        "params": {**params, **row},
    }
    if spec.get("env"):
        own["env"] = {variable: fill(text, row) for variable, text in spec["env"].items()}
    if spec.get("cwd"):
        own["cwd"] = fill(spec["cwd"], row)
    if spec.get("output_paths"):
        own["output_paths"] = [fill(path, row) for path in spec["output_paths"]]
    if spec.get("resume_with"):
        own["resume_with"] = [fill(word, row) for word in spec["resume_with"]]
    return {**spec, **own}


def labels_of(array: Mapping[str, Any]) -> set[str]:
    """The columns of a list of rows that nothing uses, from the spec or the record of an array."""
    if not isinstance(array.get("grid"), list):
        return set()
    texts = [*array["command"], *(array.get("output_paths") or ()), *(array.get("env") or {}).values()]
    texts += array.get("resume_with") or ()
    return set(array["grid"][0]) - names_in(" ".join([*texts, array.get("name") or "", array.get("cwd") or ""]))


def member_name(name: str | None, row: Mapping[str, str], labels: Container[str]) -> str:
    """``lr=1e-3 bs=32`` after the array's name, or that name filled in if it has placeholders for the grid."""
    shown = {key: without_passwords(text) if "@" in text else text for key, text in row.items() if key not in labels}
    if name and names_in(name) & row.keys():
        text = fill(name, shown)
    else:
        text = " ".join([*filter(None, [name]), *(f"{key}={value}" for key, value in shown.items())])
    text = without_sealed(text)
    text = text if len(text) <= MAX_NAME_CHARS else f"{text[: MAX_NAME_CHARS - 1]}…"
    return re.sub(r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]", " ", text)


def name_to_come(array: Mapping[str, Any], index: int) -> str | None:
    """The name that a member will have, from the record of its array, which need not be a grid."""
    name: str | None = array["name"] and array["name"].replace(PLACEHOLDER, str(index))
    if not array.get("grid"):
        return name
    row = Grid(array["grid"], array.get("samples"), array.get("seed")).row(index)
    return member_name(name, row, labels_of(array))


def fill(text: str, values: Mapping[str, str]) -> str:
    """Replaces ``{name}`` for these names. Other braces stay as they are."""
    return FIELD.sub(lambda match: values.get(match[1], match[0]), text) if "{" in text else text


def names_in(text: str) -> set[str]:
    return set(placeholders_in(text))


def placeholders_in(text: str) -> list[str]:
    """The name in each placeholder, in order."""
    return FIELD.findall(text)


def _count(axis: list[str] | Range) -> int:
    """The number of values, or 0 for a continuous range."""
    if isinstance(axis, Range):
        return int(axis.high) - int(axis.low) + 1 if axis.kind == "randint" else 0
    return len(axis)


def _draw(*key: object) -> int:
    """256 random bits that depend only on the key."""
    return int.from_bytes(sha256(" ".join(map(str, key)).encode()).digest())


def _shuffled(position: int, count: int, seed: int | None) -> int:
    """The number at this position of a random permutation of ``range(count)``, which is never built. This is a Feistel
    network, applied again until its result is in the range."""
    bits = (count.bit_length() + 1) // 2
    while True:
        left, right = divmod(position, 1 << bits)
        for round_ in range(4):
            mixed = sum(_draw(seed, round_, right, shift) << shift for shift in range(0, bits, 256))
            left, right = right, (left ^ mixed) % (1 << bits)
        position = left << bits | right
        if position < count:
            return position


def _value(axis: list[str] | Range, number: int) -> str:
    """The value at position `number`, modulo the number of values."""
    if not isinstance(axis, Range):
        return axis[number % len(axis)]
    kind, low, high = axis
    if kind == "randint":
        return str(int(low) + number % _count(axis))
    share, width = _EXACT.divide(number % 10**12, 10**12), _EXACT.subtract(high, low)
    if kind == "uniform":
        drawn = _EXACT.fma(share, width, low)
    else:
        drawn = _EXACT.multiply(low, _EXACT.exp(_EXACT.multiply(share, _EXACT.ln(_EXACT.divide(high, low)))))
    digits = DIGITS + max(max(low.copy_abs(), high.copy_abs()).adjusted() - width.adjusted(), 0)
    rounded: Decimal = Context(prec=digits, rounding=ROUND_HALF_EVEN).plus(drawn)
    return repr(float(min(max(rounded, low), high)))
