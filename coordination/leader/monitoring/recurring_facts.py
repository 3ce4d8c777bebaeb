"""Reads the facts that `recurring_work` checks."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from coordination.daemon_types import DaemonState
from coordination.errors import InvalidInput
from coordination.jobs.kinds import Kinds
from coordination.jobs.series import PAUSE_AFTER_FAILURES, JobSeries, counted_jobs
from coordination.jobs.training_loops import name_of
from coordination.leader.auto_submit.health import NOTHING_RUNS, PopulatorHealth
from coordination.leader.auto_submit.iterations import LoopProgress
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.monitoring.recurring_work import JOBS_IN_A_ROW, RecurringWorkFacts, unsubmitted
from coordination.queue.tables.streaks import SERIES
from coordination.reads.reader import QueueReader
from coordination.reads.streaks import Streak

MOST_EXPLAINED = 20  # pending jobs, because each is compared with every node


async def gather(dispatcher: Dispatcher, populator: PopulatorHealth, node: str = "the leader") -> RecurringWorkFacts:
    """On the leader, which is `node`. The problems of `populator` include those of the scheduler."""
    kinds, now_ms = dispatcher.kinds, dispatcher.now_ms()
    facts = await dispatcher.ask(partial(read, kinds, now_ms, populates=populator["details"]["enabled"]))
    from_queue = unsubmitted(facts.schedules)
    problems = _obstacles(populator, is_applied=dispatcher.definitions.applied is not None)
    pending = [row["last_job"] for row in facts.schedules if row["last_job"] and row["last_state"] == "pending"]
    oldest_first = sorted(facts.unstarted, key=lambda work: work.since_ms)
    return replace(
        facts,
        leader=node,
        led_seconds=dispatcher.led_for_seconds(),
        obstacles=[problem for problem in problems if problem not in from_queue],
        why_pending=await _why_pending(dispatcher, [*pending, *(work.job for work in oldest_first)]),
    )


def read(kinds: Kinds, now_ms: int, reader: QueueReader, *, populates: bool) -> RecurringWorkFacts:
    """`populates` is false if the populator is switched off, so that no kind or loop is due."""
    streaks = reader.streaks.all()
    populated = {name for name, kind in kinds.by_name.items() if kind.populate and populates}
    loops = [name for name in sorted(kinds.loops) if populates and not _is_over(kinds, name, reader)]
    unstarted = [work for work in reader.streaks.unstarted_of_series() if work.kind in populated] if populated else []
    totals = reader.series.totals()
    return RecurringWorkFacts(
        now_ms=now_ms,
        streaks=streaks,
        unstarted=unstarted + [work for name in loops for work in reader.streaks.unstarted_of_loop(name_of(name))],
        unstarted_runs=reader.streaks.unstarted_of_schedules(),
        schedules=reader.schedules(),
        gaps=reader.series.recent_gaps(now_ms),
        loops=loops,
        kinds_with_command=kinds.of_one_program,
        due_series={
            streak.name
            for streak in streaks
            if streak.type == SERIES
            and streak.kind in populated
            and _is_due(kinds, streak, counted_jobs(totals, streak.kind), reader)
        },
    )


def _is_over(kinds: Kinds, name: str, reader: QueueReader) -> bool:
    loop = kinds.loops[name]
    return LoopProgress.of(loop, reader.files.find(name_of(name), 0)).is_enough(loop)


def _is_due(kinds: Kinds, streak: Streak, submitted: int, reader: QueueReader) -> bool:
    """Whether the definition still asks for the work of a series."""
    kind, params = kinds.by_name[streak.kind], json.loads(streak.params)
    rule = kind.populate
    assert rule is not None
    if kind.variants.names and streak.name == streak.kind:  # the kind as a whole
        return not kind.trigger and rule.pending > 0 and streak.failures >= PAUSE_AFTER_FAILURES
    if not kind.variants.has_series(params):
        return False
    if rule.total is not None and submitted >= rule.total and streak.succeeded_ms and streak.undone < JOBS_IN_A_ROW:
        return False  # it has worked, and its last jobs happened to fail
    if not kind.trigger:
        return rule.pending > 0
    series = JobSeries(streak.kind, tuple(sorted(params.items())))
    try:
        trigger = kind.trigger_of(series)
    except InvalidInput:  # the populator reports that it cannot be submitted
        return False
    return all(unused >= trigger[name] for name, unused in reader.series.unused(kind, series, trigger).items())


def _obstacles(health: PopulatorHealth, *, is_applied: bool) -> list[str]:
    """The populator may be switched off, unless an applied definition needs it."""
    details = health["details"]
    if details["enabled"] and details["daemon"] in (DaemonState.STOPPED, DaemonState.FAILED):
        return [health["message"]]
    return [problem for problem in details["problems"] if is_applied or problem != NOTHING_RUNS]


async def _why_pending(dispatcher: Dispatcher, jobs: Sequence[str]) -> dict[str, str]:
    records = await dispatcher.ask(lambda reader: [reader.job(job, history=False) for job in jobs[:MOST_EXPLAINED]])
    pending = (record for record in records if record is not None and record["state"] == "pending")
    return {record["id"]: dispatcher.waiting.diagnose(record).says for record in pending}
