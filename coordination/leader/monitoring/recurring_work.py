"""The one check of all recurring work: kinds, each combination of their `vary`, schedules and loops. Pure.

Declared work that stays undone raises an alert that names it and its cause. The queue counts failures and skips in a
row (`coordination.queue.tables.streaks`), so every leader reaches the same verdict. `recurring_facts` reads the facts.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from coordination.alert_catalogue import (
    KIND_FAILING,
    LOOP_FAILING,
    POPULATOR_STALLED,
    SCHEDULE_FAILING,
    VERSIONS_MISSED,
    AlertName,
    alert_finding,
)
from coordination.findings.finding import Finding
from coordination.jobs.schedules import UNSUBMITTED, ScheduleRecord
from coordination.jobs.training_loops import name_of
from coordination.queue.tables.streaks import KIND, LOOP, SCHEDULE, SERIES
from coordination.reads.error_groups import last_line
from coordination.reads.streaks import Streak, Unstarted
from coordination.wording import count, span

JOBS_IN_A_ROW = 5  # of a kind or series
RUNS_IN_A_ROW = 3  # of a schedule or loop
PATIENCE_MS = 2 * 86_400_000  # after this time without a success, one failure is enough
RECENT_MS = 3_600_000  # how long failures are reported if no more work is due
OVERDUE_MS = 600_000  # a schedule that stays due for this long is not being submitted
SETTLED_SECONDS = 30.0  # by this time, a new leader has submitted what became due during an outage
MOST_NAMED = 3  # causes in one alert


@dataclass(frozen=True, kw_only=True)
class RecurringWorkFacts:
    """They come from the queue and the definition, except for the leader's name and time in office, `obstacles` and
    `why_pending`."""

    now_ms: int
    leader: str = "the leader"
    led_seconds: float = SETTLED_SECONDS
    streaks: Sequence[Streak] = ()
    unstarted: Sequence[Unstarted] = ()
    unstarted_runs: Sequence[Unstarted] = ()  # of schedules
    schedules: Sequence[ScheduleRecord] = ()
    loops: Collection[str] = ()  # those that have not reached their `until`
    kinds_with_command: Collection[str] = ()  # the jobs of other kinds are unrelated to each other
    due_series: Collection[str] = ()  # the keys of those, among the streaks, that still have work to do
    gaps: Sequence[tuple[str, str]] = ()  # kinds, each with versions that its recent jobs have missed
    obstacles: Sequence[str] = ()  # why the leader submits nothing for some work, such as a pause
    why_pending: Mapping[str, str] = field(default_factory=dict)  # by job; it only adds to a message


def check(facts: RecurringWorkFacts) -> list[Finding]:
    """Returns one finding for each alert, however many causes it has."""
    causes: defaultdict[AlertName, list[str]] = defaultdict(list)
    for name, cause in (
        *_of_kinds(facts),
        *_of_schedules(facts),
        *_overdue(facts),
        *_of_loops(facts),
        *_unstarted(facts),
        *((VERSIONS_MISSED.about(kind), f"in a job of kind {kind} in the last day, {gap}") for kind, gap in facts.gaps),
    ):
        causes[name].append(cause)
    found = [alert_finding(name, listed(texts)) for name, texts in causes.items()]
    if stalls := [*facts.obstacles, *unsubmitted(facts.schedules)]:
        says = f"the populator on {facts.leader} needs attention: {listed(stalls)}"
        found.append(alert_finding(POPULATOR_STALLED.name, says, "see: p2pctl jobs populator"))
    return found


def unsubmitted(schedules: Iterable[ScheduleRecord]) -> list[str]:
    """A message for each schedule whose last run could not be submitted."""
    return [f"schedule {row['name']} {row['note']}" for row in schedules if (row["note"] or "").startswith(UNSUBMITTED)]


def _of_kinds(facts: RecurringWorkFacts) -> Iterator[tuple[AlertName, str]]:
    """A kind's own streak also has the jobs of users. It is reported unless that of a series says more."""
    due = [streak for streak in facts.streaks if streak.type == SERIES and streak.name in facts.due_series]
    failing = [streak for streak in due if _is_too_long(streak, JOBS_IN_A_ROW, facts.now_ms)]
    for streak in failing:
        yield KIND_FAILING.about(streak.kind), _failures(_series_in_words(streak.kind, streak.name), "job", streak)
    kinds_due, reported = {streak.kind for streak in due}, {streak.kind for streak in failing}
    for streak in facts.streaks:
        if streak.type != KIND or streak.name in reported or streak.name not in facts.kinds_with_command:
            continue
        is_recent = facts.now_ms - (streak.failed_ms or 0) < RECENT_MS
        if streak.undone >= JOBS_IN_A_ROW and (is_recent or streak.name in kinds_due):
            yield KIND_FAILING.about(streak.name), _failures(f"kind {streak.name}", "job", streak)


def _of_schedules(facts: RecurringWorkFacts) -> Iterator[tuple[AlertName, str]]:
    streaks = {streak.name: streak for streak in facts.streaks if streak.type == SCHEDULE}
    waits = {work.name: _long_wait(work, facts) for work in facts.unstarted_runs}
    for row in facts.schedules:
        name, streak = row["name"], streaks.get(row["name"])
        if row["next_due_at"] is None:
            continue
        if streak is None or not _is_too_long(streak, RUNS_IN_A_ROW, facts.now_ms):
            if wait := waits.get(name):  # with `overlap`, no run is ever skipped
                yield SCHEDULE_FAILING.about(name), f"schedule {name} {wait}"
            continue
        causes = [_failures(f"schedule {name}", "run", streak)] if streak.failures else []
        if streak.skips:
            causes.insert(0, f"schedule {name} has skipped {count(streak.skips, 'run')}{_skip_cause(row, facts)}")
        yield SCHEDULE_FAILING.about(name), "; ".join(causes)


def _overdue(facts: RecurringWorkFacts) -> Iterator[tuple[AlertName, str]]:
    for row in facts.schedules if facts.led_seconds >= SETTLED_SECONDS else ():
        late_ms = facts.now_ms - row["next_due_at"] * 1000 if row["next_due_at"] else 0
        if late_ms >= OVERDUE_MS:
            late = f"schedule {row['name']} has been due for {span(late_ms / 1000)}, but is not submitted"
            yield SCHEDULE_FAILING.about(row["name"]), f"{late}. Look with p2pctl cluster doctor"


def _of_loops(facts: RecurringWorkFacts) -> Iterator[tuple[AlertName, str]]:
    streaks = {streak.name: streak for streak in facts.streaks if streak.type == LOOP}
    for name in facts.loops:
        streak = streaks.get(name_of(name))
        if streak is not None and _is_too_long(streak, RUNS_IN_A_ROW, facts.now_ms):
            yield LOOP_FAILING.about(name), _failures(f"loop {name}", "iteration", streak)


def _unstarted(facts: RecurringWorkFacts) -> Iterator[tuple[AlertName, str]]:
    """Work that neither fails nor is skipped, because it never gets a node."""
    loops = {name_of(name): name for name in facts.loops}
    for work in facts.unstarted:
        if not (cause := _long_wait(work, facts)):
            continue
        if work.name in loops:
            yield LOOP_FAILING.about(loops[work.name]), f"loop {loops[work.name]} {cause}"
        else:
            yield KIND_FAILING.about(work.kind), f"{_series_in_words(work.kind, work.name)} {cause}"


def _long_wait(work: Unstarted, facts: RecurringWorkFacts) -> str:
    """Empty unless the job has waited for too long."""
    waited_ms = facts.now_ms - max(work.since_ms, work.succeeded_ms or 0)
    if waited_ms < PATIENCE_MS:
        return ""
    return f"has made no progress for {span(waited_ms / 1000)}: {_unfinished(work.job, 'pending', facts)}"


def _is_too_long(streak: Streak, limit: int, now_ms: int) -> bool:
    """A schedule may be due more often than its job can run. Twice the skips of its last success are therefore excused,
    for a limited time."""
    if now_ms - streak.first_ms >= PATIENCE_MS:
        return streak.has_failed or streak.skips >= limit
    return streak.failures + max(streak.skips - 2 * streak.usual_skips, 0) >= limit


def _failures(subject: str, unit: str, streak: Streak) -> str:
    failed = f"the last {count(streak.failures, unit)} of {subject} failed"
    if streak.failures == 1:
        failed = f"the last {unit} of {subject} failed"
    elif not streak.failures:
        failed = f"{unit}s of {subject} failed under an earlier definition, and none has succeeded since"
    error = last_line(streak.error) or "no error message"
    if not streak.job:
        return f"{failed}; the newest was not started ({error})"
    where = f" on {streak.worker}" if streak.worker else ""
    return f"{failed}; the newest{where} with: {error}. Read it: p2pctl logs {streak.job}"


def _skip_cause(row: ScheduleRecord, facts: RecurringWorkFacts) -> str:
    if row["last_job"] and row["last_state"] in ("waiting", "pending", "claimed", "running"):
        return f", because {_unfinished(row['last_job'], row['last_state'], facts)}"
    return f": {row['note']}" if row["note"] else ""


def _unfinished(job: str, state: str, facts: RecurringWorkFacts) -> str:
    why = f" ({facts.why_pending[job]})" if job in facts.why_pending else ""
    return f"its job {job} is still {state}{why}. Look with p2pctl why {job}"


def _series_in_words(kind: str, key: str) -> str:
    """Such as ``kind selfplay with board=hex``."""
    return f"kind {kind}" if key == kind else f"kind {kind} with {key.removeprefix(f'{kind} ')}"


def listed(causes: Sequence[str]) -> str:
    more = len(causes) - MOST_NAMED
    return "; ".join(causes[:MOST_NAMED]) + (f"; and {more:,} more" if more > 0 else "")
