"""Decides the final value of a metric, which `publish_if` judges, from the last value in each of its sources. Pure.

Nothing shows reliably in which order a program has written to two streams or files. They must therefore agree.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from decimal import Decimal
from itertools import combinations

from coordination.job_warnings import first_of
from coordination.jobs.experiments.metric_summary import FinalValue
from coordination.reads.experiments.curves import GREATEST

SINGLE_PRECISION = 1e-6  # TensorBoard stores such numbers
# Rounding changes a value by no more than the larger of these, although 1.0 looks like a rounded 0.6.
ROUNDING_SHARE, ROUNDING_AMOUNT = 0.1, 0.005
ONLY_EARLIER = "only an earlier attempt has reported it"

Endings = dict[str, dict[str, float]]  # the last values by source and metric; NaN for one that is not a number


def final_value(by_source: Mapping[str, float]) -> FinalValue:
    if not by_source:
        return ONLY_EARLIER
    for source, value in by_source.items():
        if not abs(value) < GREATEST:
            return f"its last value in {source} is NaN, infinite or unreadable"
    values: list[float] = []
    for value in sorted(by_source.values(), key=lambda value: len(repr(value))):
        if not any(math.isclose(value, other, rel_tol=SINGLE_PRECISION) for other in values):
            values.append(value)
    if all(_differ_by_rounding(*pair) for pair in combinations(values, 2)):
        return values
    ends = first_of([f"{value:g} in {source}" for source, value in sorted(by_source.items())])
    return f"it ends with different values ({ends}); write the one that counts to $P2P_JOB_DIR/result.json"


def _differ_by_rounding(first: float, second: float) -> bool:
    """Some programs cut digits off, so the difference may be almost a whole unit."""
    difference = abs(first - second)
    is_small = difference <= max(ROUNDING_SHARE * max(abs(first), abs(second)), ROUNDING_AMOUNT)
    units = _unit(first), _unit(second)  # two numbers with the same digits are not roundings of each other
    return is_small and units[0] != units[1] and difference < max(units)


def _unit(value: float) -> float:
    """The value of the last digit that is not a trailing zero after the point."""
    return 10.0 ** min(int(Decimal(f"{value:.7g}").as_tuple().exponent), 0)
