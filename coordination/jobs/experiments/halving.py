"""The field ``stop_early``, and the rule by which it stops the members of an array. Pure.

The rule is asynchronous successive halving (Li et al., 2020, "A System for Massively Parallel Hyperparameter Tuning"),
in the variant that stops runs and never pauses them. A *rung* is a number of reports of the metric. A run that reaches
a rung is compared with the runs that reached it earlier, and continues only if it is among the best of them.

`p2p.features.experiments.early_stops` notices the rungs, and `coordination.queue.tables.rungs` records the decisions.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from coordination.jobs.experiments import direction
from coordination.jobs.experiments.metric_patterns import misspelled
from coordination.jobs.experiments.objective import Notation, Objective

# Many programs report once before they train, which is too early to compare them. The rungs 2, 6, 18, 54, … are also
# rare as a number of epochs, so runs are seldom stopped at their last report.
AFTER, FACTOR = 2, 3
MOST_REPORTS = 20_000  # a worker thins out a longer series, so there are no rungs beyond
_LIMITS = {"after": (1, 10_000), "factor": (2, 100)}
_OPTION = re.compile(r"\s*,\s*(\w+)\s*=\s*([^,]*?)\s*$")


class Halving(NamedTuple):
    """The parsed value of ``stop_early``."""

    objective: Objective
    after: int = AFTER  # the first rung
    factor: int = FACTOR  # the ratio between rungs; one in this many runs passes each
    has_direction: bool = True

    @property
    def is_disabled(self) -> bool:
        """Whether the name of the metric contradicts the default direction, so that no run may be stopped. Only a job
        that an earlier release has stored can have such a rule."""
        return not self.has_direction and direction.by_name(self.objective.metric) == "max"

    @property
    def is_guessed(self) -> bool:
        """Whether only the curves can confirm or contradict the default direction."""
        return not self.has_direction and direction.by_name(self.objective.metric) is None

    def stops_nothing(self, why: str) -> str:
        """The warning that the default direction is contradicted."""
        metric = self.objective.metric
        return (
            f"early stopping stops no run, because no direction was given and {why}; "
            f"submit with {metric}:max if higher is better, or with {metric}:min"
        )

    def about_name(self) -> list[str]:
        """The warning for a rule that `is_disabled`."""
        why = f"the name {self.objective.metric} suggests that higher is better"
        return [self.stops_nothing(why)] if self.is_disabled else []

    def rungs(self, reports: int) -> Iterator[int]:
        """The rungs that a run has reached with this many reports."""
        rung = self.after
        while rung <= min(reports, MOST_REPORTS):
            yield rung
            rung *= self.factor


def parse(text: str) -> Halving:
    """Parses ``val``, ``acc:max`` or ``acc:max,after=5,factor=2``. Raises ValueError."""
    options: dict[str, int] = {}
    while found := _OPTION.search(text):
        text, (name, value) = text[: found.start()], found.groups()
        if name not in _LIMITS:
            raise ValueError(f"has no option {name[:40]!r}; the options are after=N and factor=N")
        if name in options:
            raise ValueError(f"has the option {name} twice")
        low, high = _LIMITS[name]
        if not (re.fullmatch("[0-9]{1,9}", value) and low <= int(value) <= high):
            raise ValueError(f"{name} must be a whole number from {low} to {high:,}")
        options[name] = int(value)
    if "," in text or "=" in text:
        raise ValueError("must be one metric and then its options, such as val_loss or acc:max,after=5,factor=2")
    has_direction = Notation.parse(text).direction is not None
    return Halving(Objective.parse(text), options.get("after", AFTER), options.get("factor", FACTOR), has_direction)


def check(text: str) -> None:
    """Validates a submitted value. Raises ValueError."""
    if parse(text).objective.last:
        raise ValueError("compares the best values so far, so write the metric without :last")


def warnings(text: str, patterns: Collection[str]) -> list[str]:
    """The warnings for the submission of a valid value. `patterns` are the names in the job's field `metrics`."""
    return misspelled("stop_early", parse(text).objective.metric, patterns)


def survivors(runs: int, factor: int) -> int:
    """How many of the runs that have reached a rung are good enough to pass it."""
    return max(runs // factor, 1)


def cutoff(value: float, earlier: Sequence[float | None], *, factor: int, highest: bool) -> float | None:
    """The value that a run would have needed to pass a rung, or None if it passes. A tie passes. `earlier` has the
    values of the other runs at that rung, with None for NaN."""
    ranked = sorted((score for score in (*earlier, value) if score is not None), reverse=highest)
    needed = ranked[min(survivors(len(earlier) + 1, factor), len(ranked)) - 1]
    return needed if (value < needed if highest else value > needed) else None
