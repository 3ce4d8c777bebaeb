"""The field ``stop_early``, and the rule by which it stops the members of an array. Pure.

The rule is asynchronous successive halving (Li et al., 2020, "A System for Massively Parallel Hyperparameter Tuning"),
in the variant that stops runs and never pauses them. A *rung* is a number of reports of the metric. A run that reaches
a rung is compared with the runs that reached it earlier, and continues only if it is among the best of them.

`p2p.worker.agent.early_stops` notices the rungs, and `coordination.queue.rung_table` records the decisions.
"""

from __future__ import annotations

from collections.abc import Sequence


def survivors(runs: int, factor: int) -> int:
    """How many of the runs that have reached a rung are good enough to pass it."""
    return max(runs // factor, 1)


def cutoff(value: float, earlier: Sequence[float | None], *, factor: int, highest: bool) -> float | None:
    """The value that a run would have needed to pass a rung, or None if it passes. A tie passes. `earlier` has the
    values of the other runs at that rung, with None for NaN."""
    ranked = sorted((one for one in (*earlier, value) if one is not None), reverse=highest)
    needed = ranked[min(survivors(len(earlier) + 1, factor), len(ranked)) - 1]
    return needed if (value < needed if highest else value > needed) else None
