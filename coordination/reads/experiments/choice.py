"""Chooses the best of some runs (`coordination.reads.experiments.runs`), and says what the choice rests on. Pure.

``GET /results`` and a pipeline's ``best`` both use `choose`, so they agree on the run and on the warnings.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from operator import itemgetter
from typing import NamedTuple

from coordination.job_warnings import first_of
from coordination.jobs.experiments import direction
from coordination.jobs.experiments.objective import CandidateRun, Objective
from coordination.reads.experiments.runs import Run

_LEFT_OUT = {"failed": "it failed", "cancelled": "it was cancelled"}
_OUTPUTS = {
    "deleted": "the outputs of {id} were deleted, so its model cannot be fetched",
    "none": "{id} left no outputs, so its model cannot be fetched",
    "partial": "some outputs of {id} are missing or incomplete (see p2pctl why {id})",
}


class BestRunChoice(NamedTuple):
    """`passed_over` and `unscored` are as in `objective.Best`. `note` is advice that does not indicate a fault."""

    run: Run
    score: float
    passed_over: int
    unscored: int
    warnings: list[str]
    note: str | None


def choose(goal: Objective, runs: Iterable[Run]) -> BestRunChoice | None:
    """The best completed run. None if no completed run has a score."""
    by_id = {run["id"]: run for run in sorted(runs, key=itemgetter("number"))}
    completed = [run for run in by_id.values() if run["state"] == "completed"]
    if (best := goal.best(_candidates(completed))) is None:
        return None
    winner = by_id[best.id]
    warnings = [
        *best.notes,
        *incomplete(completed, [goal.metric], "so the best run may be another"),
        *_about_files(goal, winner, completed),
        *_about_left_out(goal, best.score, by_id.values()),
    ]
    note = _about_last(goal, winner, completed)
    return BestRunChoice(winner, best.score, best.passed_over, best.unscored, warnings, note)


def _candidates(runs: Iterable[Run]) -> Iterator[CandidateRun]:
    return (CandidateRun(run["id"], run["metrics"], run["stopped_early"]) for run in runs)


def incomplete(runs: Iterable[Run], metrics: Sequence[str], consequence: str = "") -> list[str]:
    """One warning about the runs in which some of these metrics are incomplete, or none."""
    wanted, ids, names = set(metrics), dict[str, str](), set[str]()
    for run in runs:
        for name, summary in run["metrics"].items():
            if "incomplete" in summary and name in wanted:
                ids.setdefault(run["id"], summary["incomplete"])
                names.add(name)
    if not ids:
        return []
    which = first_of([name for name in metrics if name in names])
    where = first_of([f"{id} ({why})" for id, why in ids.items()])
    return [f"the values of {which} are incomplete in {where}{consequence and f', {consequence}'}"]


def _about_files(goal: Objective, winner: Run, completed: Sequence[Run]) -> Iterator[str]:
    """Runs that only report metrics need no outputs, so a winner without any is suspect only beside runs with some."""
    id, outputs = winner["id"], winner["outputs"]
    if winner["restarted"]:
        yield (
            f"{id} did not resume from its checkpoint, so its outputs may lack the model with the {goal.in_words} "
            f"(see p2pctl why {id})"
        )
    if outputs == "stored" or (outputs == "none" and all(run["outputs"] == "none" for run in completed)):
        return
    other = goal.best(_candidates(run for run in completed if run["outputs"] == "stored"))
    instead = f"; the best run with all its outputs is {other.id} ({other.score:g})" if other else ""
    yield _OUTPUTS[outputs].format(id=id) + instead


def _about_left_out(goal: Objective, score: float, runs: Iterable[Run]) -> Iterator[str]:
    others = [run for run in runs if run["state"] != "completed" and goal.metric in run["metrics"]]
    better = [
        (run, value)
        for run in others
        if run["metrics"][goal.metric]["last"] is not None
        and (value := goal.score(run["metrics"])) is not None
        and goal.rank(value) < goal.rank(score)
    ]
    if better:
        run, value = min(better, key=lambda candidate: goal.rank(candidate[1]))
        why = _LEFT_OUT.get(run["state"], "it has not finished")
        more = f"; so were {len(better) - 1:,} more with a better value" if better[1:] else ""
        yield f"{run['id']} has a {goal.better} ({value:g}), but was left out because {why}{more}"


def _about_last(goal: Objective, winner: Run, completed: Sequence[Run]) -> str | None:
    """The cluster cannot know whether a program keeps its best model, so it says when that would change the choice."""
    by_last = goal._replace(last=True)
    last = by_last.score(winner["metrics"])
    other = None if goal.last else by_last.best(_candidates(completed))
    if last is None or other is None or other.score == last:
        return None
    return (
        f"{winner['id']} ended at {last:g}; if the program keeps only its last model, "
        f"use {by_last}, which chooses {other.id} ({other.score:g})"
    )


def rises(metric: str, runs: Iterable[Run]) -> bool:
    """Whether the curves suggest that higher is better. Those of a loss never do."""
    summaries = (run["metrics"][metric] for run in runs if metric in run["metrics"])
    return direction.by_name(metric) != "min" and direction.ends_high(summaries)


def about_direction(goal: Objective, runs: Iterable[Run]) -> list[str]:
    """For an objective that was written without a direction: a warning if the default looks wrong."""
    caveat = goal.caveat(rises=rises(goal.metric, runs))
    return [caveat] if caveat else []
