"""The notation for the best run, and the rule that chooses it. Pure.

``val`` or ``val:min`` means the lowest value that a run reported, and ``acc:max`` the highest. ``val:last`` and
``acc:last:max`` compare the runs' last values instead.

The command line imports this module, so it uses only the standard library.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

LONGEST_NAME = 200
MOST_NAMED = 3  # runs in one note
_LOWER = r"loss|err|perplexity|(?<![a-z])(ppl|mse|rmse|mae|wer|cer|fid)(?![a-z])"
_HIGHER = (
    r"accuracy|precision|recall|reward|bleu|rouge|"
    r"(?<![a-z])(acc|f1|auc|auroc|m?ap|m?iou|dice|r2|psnr|ssim|score)(?![a-z])"
)


def lower_is_better(name: str) -> bool:
    """A guess from the name of a metric."""
    return re.search(_LOWER, name.lower()) is not None


def higher_is_better(name: str) -> bool:
    """A guess from the name of a metric."""
    return re.search(_HIGHER, name.lower()) is not None and not lower_is_better(name)


class Notation(NamedTuple):
    """An objective as it was written. `direction` is ``min``, ``max`` or None."""

    metric: str
    direction: str | None
    last: bool

    @classmethod
    def parse(cls, text: str) -> Notation:
        """Raises ValueError. The suffixes may be in either order, and any other colon is part of the metric's name."""
        name, direction, last = text.strip(), None, False
        while ":" in name:
            rest, _, suffix = name.rpartition(":")
            if suffix.lower() == "last" and not last:
                name, last = rest, True
            elif suffix.lower() in ("min", "max") and direction is None:
                name, direction = rest, suffix.lower()
            else:
                break
        if not 0 < len(name) <= LONGEST_NAME:
            raise ValueError("must name a metric, such as val_loss for its lowest value or acc:max for its highest")
        return cls(name, direction, last)

    @property
    def stem(self) -> str:
        """The text without the direction."""
        return f"{self.metric}:last" if self.last else self.metric


def check_direction(text: str) -> None:
    """For objectives that the cluster acts on unattended. Raises ValueError if the default direction looks wrong."""
    written = Notation.parse(text)
    if written.direction is None and higher_is_better(written.metric):
        raise ValueError(
            f"needs a direction, because a higher {written.metric} may be better: "
            f"write {written.stem}:max for the highest value, or {written.stem}:min for the lowest"
        )


class Candidate(NamedTuple):
    """A completed run. `metrics` is its `metric_summary.Summary`."""

    id: str
    metrics: Mapping[str, Mapping[str, Any]]
    stopped_early: bool


class Best(NamedTuple):
    id: str
    score: float
    passed_over: int  # runs that diverged, or that were stopped early with a better score
    unscored: int  # runs that never reported the metric
    notes: list[str]  # for the user: why runs were passed over, and any doubt about the winner


class Objective(NamedTuple):
    metric: str
    maximize: bool = False
    last: bool = False

    @classmethod
    def parse(cls, text: str) -> Objective:
        """Raises ValueError."""
        written = Notation.parse(text)
        return cls(written.metric, written.direction == "max", written.last)

    @classmethod
    def of_sort(cls, name: str, value: str, descending: bool) -> Objective:
        """The objective of a table that is sorted by the ``min``, ``max`` or ``last`` value of a metric."""
        return cls(name, descending, last=True) if value == "last" else cls(name, value == "max")

    def __str__(self) -> str:
        return self.metric + ":last" * self.last + ":max" * self.maximize

    @property
    def direction(self) -> str:
        return "highest" if self.maximize else "lowest"

    @property
    def in_words(self) -> str:
        """``lowest val`` or ``highest last acc``"""
        return f"{self.direction} {'last ' * self.last}{self.metric}"

    def score(self, summary: Mapping[str, Mapping[str, Any]]) -> float | None:
        """The value by which a run is ranked. None if it is missing or not finite."""
        part = "last" if self.last else "max" if self.maximize else "min"
        value: float | None = summary.get(self.metric, {}).get(part)
        return value

    def rank(self, score: float | None) -> float:
        """A sort key that puts better scores first, and None and NaN last."""
        if score is None or not math.isfinite(score):
            return math.inf
        return -score if self.maximize else score

    def best(self, runs: Iterable[Candidate]) -> Best | None:
        """The run with the best score, and the first on a tie. None if no run has a score.

        The score says little about the files of two kinds of runs. One that was stopped early may have saved nothing,
        and wins only if no run that ran to its end qualifies. One that diverged wins only if no other has a score.
        """
        runs = list(runs)
        reported = [run for run in runs if self.metric in run.metrics]
        scored = [(run, score) for run in reported if (score := self.score(run.metrics)) is not None]
        if not scored:
            return None
        winner, score = min(scored, key=lambda one: (self._diverged(one[0]), one[0].stopped_early, self.rank(one[1])))
        diverged = [run.id for run in reported if self._diverged(run) and run is not winner]
        better = [one for one in scored if not self._diverged(one[0]) and self.rank(one[1]) < self.rank(score)]
        notes = [*self._doubts(winner), *self._about_diverged(diverged), *self._about_stopped(better)]
        return Best(winner.id, score, len(diverged) + len(better), len(runs) - len(reported), notes)

    def _diverged(self, run: Candidate) -> bool:
        return run.metrics[self.metric]["last"] is None

    def _doubts(self, winner: Candidate) -> Iterable[str]:
        if self._diverged(winner):
            yield f"no run ended with a finite value: the last {self.metric} of {winner.id} is NaN or infinite too"
            return
        if other := next((name for name, one in winner.metrics.items() if one["last"] is None), None):
            yield f"{winner.id} may have diverged, because its last {other} is NaN or infinite"
        if winner.stopped_early:
            yield f"{winner.id} was stopped early, but no run that ran to its end has a finite last {self.metric}"

    def _about_diverged(self, ids: Sequence[str]) -> Iterable[str]:
        if ids:
            more = f" and {len(ids) - MOST_NAMED:,} more" if len(ids) > MOST_NAMED else ""
            were, their = ("was", "its") if len(ids) == 1 else ("were", "their")
            named = ", ".join(ids[:MOST_NAMED]) + more
            yield f"{named} {were} passed over, because {their} last {self.metric} is NaN or infinite"

    def _about_stopped(self, better: Sequence[tuple[Candidate, float]]) -> Iterable[str]:
        if better:
            run, score = min(better, key=lambda one: self.rank(one[1]))
            like = f", like {len(better) - 1:,} more" if len(better) > 1 else ""
            yield (
                f"{run.id} has a {'higher' if self.maximize else 'lower'} {self.metric} ({score:g}), but was passed "
                f"over because it was stopped early{like}; to run it to its end: p2pctl rerun {run.id}"
            )
