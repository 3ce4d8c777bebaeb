"""The field `publish_if`: thresholds on a job's result or metrics, or `HAS_OUTPUTS`. Pure.

The queue's state machine uses `unmet`, so its results and their wording must never change.
"""

from __future__ import annotations

import json
import math
from collections.abc import Mapping
from typing import Any, Final

HAS_OUTPUTS: Final = "has_outputs"
MOST_THRESHOLDS = 20

Bounds = Mapping[str, float]  # "min", "max" or both


class LacksNumber(Exception):
    """The job has not reported a number that a threshold names. The message is for its author."""


def normalized(value: Any) -> Any:
    """Turns each plain number into a minimum. Raises ValueError."""
    if value == HAS_OUTPUTS:
        return value
    if not isinstance(value, dict) or not 0 < len(value) <= MOST_THRESHOLDS:
        example = "{win_rate: 0.55, loss: {max: 0.3}}"
        raise ValueError(f"must be {HAS_OUTPUTS}, or 1 to {MOST_THRESHOLDS} thresholds such as {example}")
    return {name: _bounds(str(name), given) for name, given in value.items()}


def _bounds(name: str, given: Any) -> dict[str, float]:
    bounds = given if isinstance(given, dict) else {"min": given}
    numbers = {side: _given_number(value) for side, value in bounds.items()}
    if not 0 < len(name) <= 200 or not name.isprintable():
        raise ValueError(f"{name[:80]!r} is not the name of a metric")
    if not numbers or numbers.keys() - {"min", "max"} or not all(map(math.isfinite, numbers.values())):
        raise ValueError(f"{name} must be a number, which is a minimum, or a maximum such as {{max: 0.3}}")
    if numbers.get("min", -math.inf) > numbers.get("max", math.inf):
        raise ValueError(f"no value of {name} can hold, because its min is above its max")
    return numbers


def _given_number(value: Any) -> float:
    """Accepts a text, because YAML reads ``1e-3`` as one. Returns NaN for anything else."""
    try:
        return math.nan if isinstance(value, bool) else float(value)
    except (TypeError, ValueError, OverflowError):
        return math.nan


def unmet(thresholds: Mapping[str, Bounds], result: bytes | None, metrics: bytes | None) -> list[str]:
    """The thresholds that do not hold, in words. A number in the result takes precedence over the last value of a
    metric (`metric_summary.packed`). Raises LacksNumber."""
    in_result, summaries = _parsed(result), _parsed(metrics)
    found = []
    for name, bounds in sorted(thresholds.items()):
        values = _at(in_result if isinstance(in_result, dict) else {"result": in_result}, name)
        if not values and isinstance(summaries, dict) and isinstance(summaries.get(name), list):
            values = summaries[name][:1]
        value = _given_number(values[0]) if values else math.nan
        if not math.isfinite(value):
            what = "is not a finite number" if values else "is neither in its result nor among its metrics"
            raise LacksNumber(f"publish_if names {name}, which {what}")
        if value < bounds.get("min", -math.inf):
            found.append(f"{name} is {value!r}, below {bounds['min']!r}")
        elif value > bounds.get("max", math.inf):
            found.append(f"{name} is {value!r}, above {bounds['max']!r}")
    return found


def _parsed(raw: bytes | None) -> Any:
    try:
        return json.loads(raw or b"{}")
    except (ValueError, RecursionError):
        return {}


def _at(value: Any, name: str) -> list[Any]:
    """The value of this name, or none. A dot leads into an object, as in a table of results."""
    if not isinstance(value, dict):
        return []
    if name in value:
        return [value[name]]
    inner = (_at(value[key], name[len(key) + 1 :]) for key in sorted(value) if name.startswith(f"{key}."))
    return next(filter(None, inner), [])
