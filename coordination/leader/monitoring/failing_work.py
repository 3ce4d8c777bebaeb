"""Finds the recurring work that failed jobs have stopped, by the rule of `flow_states`, for the fleet's history.

Everything comes from the queue's streaks. Work therefore fails until it succeeds, is switched off or has reached its
end, whatever leaders and definitions come in between.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from coordination.jobs.kinds import Kind, Kinds
from coordination.jobs.series import counted_jobs
from coordination.jobs.states import FINISHED
from coordination.jobs.training_loops import name_of
from coordination.leader.auto_submit.iterations import LoopProgress
from coordination.leader.monitoring.flow_states import failures_in_words, failures_to_stop
from coordination.queue.tables.streaks import LOOP, SCHEDULE, SERIES
from coordination.reads.reader import QueueReader
from coordination.reads.streaks import Streak


class WorkFailure(NamedTuple):
    work: str  # such as ``kind training``
    cause: str
    at_ms: int  # of the last failed job


def read(reader: QueueReader, kinds: Kinds, totals: Mapping[str, int], *, is_populated: bool) -> list[WorkFailure]:
    """`totals` override the kinds' own. Only schedules run unless the queue `is_populated`."""
    streaks = {(streak.type, streak.name): streak for streak in reader.streaks.all() if streak.has_failed}
    if not streaks:
        return []
    failures = [
        _failure(f"schedule {row['name']}", streak, "run")
        for row in reader.schedules()
        if (streak := streaks.get((SCHEDULE, row["name"]))) and row["next_due_at"] is not None
    ]
    if not is_populated:
        return failures
    for name, loop in kinds.loops.items():
        streak = streaks.get((LOOP, name_of(name)))
        if streak and not LoopProgress.of(loop, reader.files.find(streak.name, 0)).is_enough(loop):
            failures.append(_failure(f"loop {name}", streak, "iteration"))
    for name in sorted({streak.kind for streak in streaks.values()} & kinds.by_name.keys()):
        kind = kinds.by_name[name]
        if kind.populate and not is_done(reader, name, totals.get(name, kind.populate.total)):
            failures += sorted(_of_series(name, kind, streaks), key=lambda failure: failure.at_ms)[:1]
    return failures


def _of_series(name: str, kind: Kind, streaks: Mapping[tuple[str, str], Streak]) -> Iterator[WorkFailure]:
    for params in kind.combinations():
        key = kind.series(name, params).key
        if (streak := streaks.get((SERIES, key))) and streak.undone >= failures_to_stop(kind):
            variant = "" if key == name else f"{key.removeprefix(f'{name} ')}: "
            yield _failure(f"kind {name}", streak, "job", variant)


def is_done(reader: QueueReader, name: str, total: int | None) -> bool:
    if total is None or counted_jobs(reader.series.totals(), name) < total:
        return False
    return not any(jobs for state, kind, _, jobs in reader.counts() if kind == name and state not in FINISHED)


def _failure(work: str, streak: Streak, unit: str, variant: str = "") -> WorkFailure:
    job = f" (job {streak.job})" if streak.job else ""
    return WorkFailure(work, f"{variant}{failures_in_words(streak, unit)}{job}", streak.failed_ms or streak.first_ms)
