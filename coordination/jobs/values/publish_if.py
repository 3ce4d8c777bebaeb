"""The field `publish_if`: thresholds on a job's result or metrics, or `HAS_OUTPUTS`. Pure.

A gate judges the job's last word: its result if it wrote one, and otherwise the final values of its successful attempt.
The queue's state machine uses `unmet`, so its results, their wording and the names of rates must never change.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from coordination.jobs.experiments import direction

HAS_OUTPUTS: Final = "has_outputs"
MOST_THRESHOLDS = 20
LONGEST_NAME = 200
LONGEST_CAVEAT = 400
MOST_LISTED = 20  # numbers in a message
LISTED_CHARS = 80  # of the name of each
HIGHEST_RATE = 1.000001  # a sum in single precision may exceed 1

_NUMBER = re.compile(r"[-+]?([0-9]+\.?[0-9]*|\.[0-9]+)([eE][-+]?[0-9]+)?")
_WORD = re.compile(r"mAP|m?IoU|[A-Z]?[a-z]+|[A-Z]+(?![a-z])|[0-9]+")
_RATE = re.compile(
    r" (rate|pct|percent|percentage|fraction|share|prob|probability|acc|accuracy|precision|recall|f 1|auc|auroc|"
    r"auprc|map|m?iou|dice|sensitivity|specificity|exact match|"
    r"(top|pass|hits?) (at )?[0-9]+|winrate|(win|success) ratio) "
)
# These make something else of a rate, as in accuracy_gain and frame_rate.
_NO_RATE = re.compile(
    r" (gain|delta|diff|change|improvement|loss(?! rate)|reward|return|elo|count|size|time|steps|per(?! class)|"
    r"(frame|sample|sampling|bit|data|learning|growth|compression) rate) "
)
_OF_CALL = frozenset({"returned", "pickled", "numbers", "files", "not_returned"})  # see `p2p.client.run_calls`

Bounds = Mapping[str, float]  # "min", "max" or both


class LacksNumber(Exception):
    """A number that a threshold names is missing or cannot be judged. The message is for the job's author."""


def normalized(value: Any) -> Any:
    """Turns each plain number into a minimum, except one that `check_directions` rejects, so that a stored definition
    with that mistake still loads. Raises ValueError."""
    if value == HAS_OUTPUTS:
        return value
    if not isinstance(value, dict) or not 0 < len(value) <= MOST_THRESHOLDS:
        example = "{win_rate: 0.55, loss: {max: 0.3}}"
        raise ValueError(f"must be {HAS_OUTPUTS}, or 1 to {MOST_THRESHOLDS} thresholds such as {example}")
    return {str(name): _bounds(str(name), given) for name, given in value.items()}


def check_directions(condition: str | Mapping[str, Bounds | float] | None) -> None:
    """For a `normalized` value. Raises ValueError for a plain number on a name that is usually minimized."""
    if not isinstance(condition, Mapping):
        return
    for name, bound in condition.items():
        if not isinstance(bound, Mapping):
            raise ValueError(
                f"a plain number is a minimum, but a lower {name} is usually better: write {name}: {{max: {bound!r}}} "
                f"to publish lower values, or {name}: {{min: {bound!r}}} to publish higher ones"
            )


def _bounds(name: str, given: Any) -> dict[str, float] | float:
    bounds = given if isinstance(given, dict) else {"min": given}
    numbers = {side: _given_number(value) for side, value in bounds.items()}
    if not 0 < len(name) <= LONGEST_NAME or not name.isprintable():
        raise ValueError(f"{name[:80]!r} is not the name of a metric")
    if not numbers or numbers.keys() - {"min", "max"} or not all(map(math.isfinite, numbers.values())):
        raise ValueError(f"{name} must be a number, which is a minimum, or a maximum such as {{max: 0.3}}")
    if numbers.get("min", -math.inf) > numbers.get("max", math.inf):
        raise ValueError(f"no value of {name} can hold, because its min is above its max")
    is_doubtful = not isinstance(given, dict) and direction.by_name(name) == "min"
    return numbers["min"] if is_doubtful else numbers


def _given_number(value: Any) -> float:
    """Accepts a text, because YAML reads ``1e-3`` as one. Returns NaN for anything else."""
    try:
        return math.nan if isinstance(value, bool) else float(value)
    except (TypeError, ValueError, OverflowError):
        return math.nan


def unmet(thresholds: Mapping[str, Bounds], result: bytes | None, metrics: bytes | None) -> list[str]:
    """The thresholds that do not hold, in words. `metrics` is from `metric_summary.packed`. Raises LacksNumber."""
    written = _result_values(result, thresholds)
    given = _final_values(metrics) if written is None else written
    found = []
    for name, bounds in sorted(thresholds.items()):
        values = given.get(name, [])
        if problem := _problem(name, bounds, values, is_result=written is not None):
            where = "the final values of its metrics are" if written is None else "the numbers in its result are"
            listed = f"{where}: {numbers}" if (numbers := _listed(given)) else "it has no numbers that count"
            raise LacksNumber(f"publish_if names {name}, {problem}; {listed}")
        lowest, highest = min(map(_number, values)), max(map(_number, values))
        if lowest < bounds.get("min", -math.inf):
            found.append(f"{name} is {lowest!r}, below {bounds['min']!r}")
        elif highest > bounds.get("max", math.inf):
            found.append(f"{name} is {highest!r}, above {bounds['max']!r}")
    return found


def judged(thresholds: Mapping[str, Bounds], result: bytes | None, metrics: bytes | None) -> dict[str, float]:
    """The value of each threshold's number, for a job that `unmet` could judge."""
    given = _result_values(result, thresholds) or _final_values(metrics)
    return {name: _number(given[name][0]) for name in thresholds}


class _Caveat(str):
    """Why a metric has no final value, in the words of its worker."""

    __slots__ = ()


def _problem(name: str, bounds: Bounds, values: list[Any], *, is_result: bool) -> str:
    """Why these values of a name cannot be judged, or "". Those of a metric differ only in their rounding."""
    if not values:
        if is_result:
            return "which is not in its result (if a job writes a result, its metrics do not count)"
        return "which is neither in a result nor among its metrics"
    if isinstance(values[0], _Caveat):
        return f"which has no final value, because {values[0]}"
    numbers = [_number(value) for value in values]
    if not all(map(math.isfinite, numbers)):
        return "which is not a finite number"
    if is_result and len(set(numbers)) > 1:
        return "which has several different values in its result"
    if max(numbers) > HIGHEST_RATE and 0 < max(bounds.values()) <= 1 and _is_rate(name):
        return f"which is {max(numbers)!r} and looks like a percentage, but its threshold is a fraction; use one scale"
    return ""


def _is_rate(name: str) -> bool:
    words = f" {' '.join(_WORD.findall(name)).lower()} "
    return _RATE.search(words) is not None and _NO_RATE.search(words) is None


def _number(value: Any) -> float:
    """A text counts if it is a decimal number. Returns NaN for anything else."""
    is_other_text = isinstance(value, str) and not _NUMBER.fullmatch(value.strip(" \t\r\n"))
    return math.nan if is_other_text else _given_number(value)


def _listed(given: Mapping[str, list[Any]]) -> str:
    numbers = {name: _number(values[0]) for name, values in given.items()}
    names = sorted(name for name, number in numbers.items() if math.isfinite(number))
    shown = [f"{json.dumps(name[:LISTED_CHARS])[1:-1]} = {numbers[name]!r}" for name in names[:MOST_LISTED]]
    return ", ".join(shown) + (f", and {len(names) - MOST_LISTED:,} more" if len(names) > MOST_LISTED else "")


def _result_values(result: bytes | None, thresholds: Mapping[str, Bounds]) -> dict[str, list[Any]] | None:
    """The values in a result by their dotted names, or None if the job wrote none.

    The node writes the result of a Python function. That counts only if the function has returned a dictionary that
    mentions a number of the thresholds, because it may as well return a model or a path."""
    if result is None:
        return None
    value = _parsed(result)
    if not _is_of_call(value):
        return _by_name(value if isinstance(value, dict) else {"result": value})
    returned = value.get("returned", value.get("numbers"))
    values = _by_name(returned) if isinstance(returned, dict) else {}
    if any(name.partition(".")[0] == "returned" for name in thresholds):  # as a table of results names them
        values |= _by_name({"returned": returned})
    is_mentioned = any(f".{key}".endswith(f".{name}") for key in values for name in thresholds)
    return values if is_mentioned else None


def _is_of_call(result: Any) -> bool:
    if not isinstance(result, dict):
        return False
    if result.keys() <= _OF_CALL:
        return "returned" in result or "pickled" in result
    if result.keys() == {"calls"}:
        return isinstance(result["calls"], list) and any(map(_is_of_call, result["calls"][:1]))
    return result in ({"file": "returned.pickle"}, {"calls_not_kept": True})


def _by_name(fields: dict[str, Any]) -> dict[str, list[Any]]:
    """A dot leads into an object, as in a table of results. A key may contain dots too, so names can collide."""
    found: dict[str, list[Any]] = {}
    for name, value in _leaves(fields, ""):
        found.setdefault(name, []).append(value)
    return found


def _leaves(fields: dict[str, Any], prefix: str) -> Iterator[tuple[str, Any]]:
    for key, value in fields.items():
        if not isinstance(value, dict):
            yield prefix + key, value
        elif len(prefix) + len(key) < LONGEST_NAME:
            yield from _leaves(value, f"{prefix}{key}.")


def _final_values(metrics: bytes | None) -> dict[str, list[Any]]:
    rows = _parsed(metrics or b"{}")
    if not isinstance(rows, dict):
        return {}
    return {name: _final_of(row) for name, row in rows.items() if isinstance(row, list) and row}


def _final_of(row: list[Any]) -> list[Any]:
    """Without a `metric_summary.FinalValue`, the last value counts unless the metric is incomplete."""
    incomplete, _, final = [*row[5:8], None, None, None][:3]
    if isinstance(final, list) and final:
        return final
    caveat = final or incomplete
    return [_Caveat(str(caveat)[:LONGEST_CAVEAT].encode(errors="replace").decode())] if caveat else row[:1]


def _parsed(raw: bytes) -> Any:
    try:
        return json.loads(raw)
    except (ValueError, RecursionError):
        return None
