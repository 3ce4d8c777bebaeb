"""The notation for the best run, and the rule that chooses it. Pure.

``val`` or ``val:min`` means the lowest value that a run reported, and ``acc:max`` the highest. ``val:last`` and
``acc:last:max`` compare the runs' last values instead.

The command line imports this module, so it uses only the standard library.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Literal, NamedTuple

from coordination.jobs.experiments.direction import by_name

LONGEST_NAME = 200
MOST_NAMED = 3  # runs in one note


class Notation(NamedTuple):
    """An objective as it was written."""

    metric: str
    direction: Literal["min", "max"] | None
    last: bool

    @classmethod
    def parse(cls, text: str) -> Notation:
        """Raises ValueError. The suffixes may be in either order, and any other colon is part of the metric's name."""
        name, last = text.strip(), False
        direction: Literal["min", "max"] | None = None
        while ":" in name:
            rest, _, suffix = name.rpartition(":")
            if suffix.lower() == "last" and not last:
                name, last = rest, True
            elif suffix.lower() in ("min", "max") and direction is None:
                name, direction = rest, "min" if suffix.lower() == "min" else "max"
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
    """For objectives that choose files or stop runs. Raises ValueError if the name contradicts the default."""
    written = Notation.parse(text)
    if written.direction is None and by_name(written.metric) == "max":
        raise ValueError(
            f"needs a direction, because a higher {written.metric} may be better: "
            f"write {written.stem}:max for the highest value, or {written.stem}:min for the lowest"
        )


class CandidateRun(NamedTuple):
    """A completed run. `metrics` is its `metric_summary.Summary`."""

    id: str
    metrics: Mapping[str, Mapping[str, Any]]
    stopped_early: bool


class Best(NamedTuple):
    id: str
    score: float
    passed_over: int  # runs that diverged, or that were stopped early with a better score
    unscored: int  # runs that never reported the metric
    notes: list[str]  # for the user: why runs were passed over, and any caveat about the winner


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

    @property
    def better(self) -> str:
        """``lower val`` or ``higher last acc``"""
        return f"{'higher' if self.maximize else 'lower'} {'last ' * self.last}{self.metric}"

    def caveat(self, *, rises: bool = False, option: str = "") -> str | None:
        """For an objective that was written without a direction: why the default may be wrong, if the name of the
        metric or its rising curves suggest that. `option` precedes the advised objective."""
        is_named = by_name(self.metric) == "max"
        if not (is_named or rises):
            return None
        why = "its name suggests that higher is better" if is_named else "most runs end near their highest value"
        highest = f"{option} {self._replace(maximize=True)}".lstrip()
        return f"no direction was given, so the {self.in_words} wins, but {why}; for the highest, use {highest}"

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

    def best(self, runs: Iterable[CandidateRun]) -> Best | None:
        """The run with the best score, and the first on a tie. None if no run has a score.

        The score says little about the files of two kinds of runs. One that was stopped early may have saved nothing,
        and wins only if no run that ran to its end qualifies. One that diverged wins only if no other has a score.
        """
        runs = list(runs)
        reported = [run for run in runs if self.metric in run.metrics]
        scored = [(run, score) for run in reported if (score := self.score(run.metrics)) is not None]
        if not scored:
            return None
        places = [(self._diverged(run), run.stopped_early, self.rank(score)) for run, score in scored]
        first = min(places)
        tied = [candidate for candidate, place in zip(scored, places, strict=True) if place == first]
        winner, score = tied[0]
        diverged = [run.id for run in reported if self._diverged(run) and run is not winner]
        better = [
            candidate
            for candidate in scored
            if not self._diverged(candidate[0]) and self.rank(candidate[1]) < self.rank(score)
        ]
        notes = [*self._caveats(winner), *self._about_diverged(diverged), *self._about_stopped(better)]
        notes += self._about_tie([run.id for run, _ in tied], score, len(runs))
        return Best(winner.id, score, len(diverged) + len(better), len(runs) - len(reported), notes)

    def _diverged(self, run: CandidateRun) -> bool:
        return run.metrics[self.metric]["last"] is None

    def _caveats(self, winner: CandidateRun) -> Iterable[str]:
        if self._diverged(winner):
            yield f"no run ended with a finite value: the last {self.metric} of {winner.id} is NaN or infinite too"
            return
        if other := next((name for name, summary in winner.metrics.items() if summary["last"] is None), None):
            yield f"{winner.id} may have diverged, because its last {other} is NaN or infinite"
        if winner.stopped_early:
            yield f"{winner.id} was stopped early, but no run that ran to its end has a finite last {self.metric}"

    def _about_tie(self, ids: Sequence[str], score: float, compared: int) -> Iterable[str]:
        if len(ids) > 1:
            who = f"all {compared:,} runs" if len(ids) == compared else _named(ids)
            yield f"{who} tie for the {self.in_words} ({score:g}), and {ids[0]} wins only because it is the first"

    def _about_diverged(self, ids: Sequence[str]) -> Iterable[str]:
        if ids:
            were, their = ("was", "its") if len(ids) == 1 else ("were", "their")
            yield f"{_named(ids)} {were} passed over, because {their} last {self.metric} is NaN or infinite"

    def _about_stopped(self, better: Sequence[tuple[CandidateRun, float]]) -> Iterable[str]:
        if better:
            run, score = min(better, key=lambda candidate: self.rank(candidate[1]))
            like = f", like {len(better) - 1:,} more" if len(better) > 1 else ""
            yield (
                f"{run.id} has a {self.better} ({score:g}), but was passed "
                f"over because it was stopped early{like}; to run it to its end: p2pctl rerun {run.id}"
            )


def _named(ids: Sequence[str]) -> str:
    return ", ".join(ids[:MOST_NAMED]) + (f" and {len(ids) - MOST_NAMED:,} more" if len(ids) > MOST_NAMED else "")
