"""The notation for the best run: ``val`` or ``val:min`` means the lowest value, and ``acc:max`` the highest. Pure.

The command line imports this module, so it uses only the standard library.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple, TypeVar

T = TypeVar("T")
LONGEST_NAME = 200


class Objective(NamedTuple):
    metric: str
    maximize: bool = False

    @classmethod
    def parse(cls, text: str) -> Objective:
        """Raises ValueError. Any other colon is part of the metric's name."""
        name, colon, direction = text.strip().rpartition(":")
        if not colon or direction.lower() not in ("min", "max"):
            name, direction = text.strip(), "min"
        if not 0 < len(name) <= LONGEST_NAME:
            raise ValueError("must name a metric, such as val_loss for its lowest value or acc:max for its highest")
        return cls(name, direction.lower() == "max")

    def __str__(self) -> str:
        return f"{self.metric}:max" if self.maximize else self.metric

    @property
    def direction(self) -> str:
        return "highest" if self.maximize else "lowest"

    @property
    def in_words(self) -> str:
        """``lowest val``"""
        return f"{self.direction} {self.metric}"

    def score(self, summary: Mapping[str, Mapping[str, Any]] | None) -> float | None:
        """A run's best value, from its `metric_summary.Summary`. None if the metric is missing or was always NaN."""
        value: float | None = (summary or {}).get(self.metric, {}).get("max" if self.maximize else "min")
        return value

    def rank(self, score: float | None) -> float:
        """A sort key that puts better scores first, and None and NaN last."""
        if score is None or not math.isfinite(score):
            return math.inf
        return -score if self.maximize else score

    def best(self, runs: Iterable[tuple[T, Mapping[str, Mapping[str, Any]] | None]]) -> tuple[T, float] | None:
        """The best of (run, summary) pairs with its score, and the first on a tie. None if no run has a score."""
        scored = [(run, score) for run, summary in runs if (score := self.score(summary)) is not None]
        return min(scored, key=lambda pair: self.rank(pair[1]), default=None)
