"""Finds recurring work that completes its jobs but does not learn: its outputs repeat, or its gate promotes nothing.

The verdicts come from the queue (`coordination.queue.tables.verdicts`), so every leader finds the same.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from coordination.alert_catalogue import NOT_LEARNING, alert_finding
from coordination.findings.finding import Finding
from coordination.jobs.kinds import Kinds
from coordination.jobs.training_loops import name_of
from coordination.jobs.values.publish_if import HAS_OUTPUTS
from coordination.leader.auto_submit.health import PopulatorHealth
from coordination.leader.auto_submit.iterations import LoopProgress
from coordination.leader.monitoring import declared_work
from coordination.leader.monitoring.declared_work import DeclaredWork
from coordination.leader.monitoring.failing_work import is_done
from coordination.leader.monitoring.recurring_work import listed
from coordination.queue.tables.verdicts import EQUAL, MOST_JOBS, NEW, REJECTED, Verdicts
from coordination.reads.reader import QueueReader
from coordination.wording import figure

# For a kind with `pending`. Each new model gives it one new output, so its repetitions need not be in a row.
EQUAL_IN_A_ROW = 3
EQUAL_AMONG_NEW = 5
NEW_TO_RECOVER = 3  # in a row


class Stagnation(NamedTuple):
    kind: str
    cause: str


def read(reader: QueueReader, kinds: Kinds, totals: Mapping[str, int], *, is_populated: bool) -> list[Stagnation]:
    """`totals` override the kinds' own. Only schedules run unless the queue `is_populated`."""
    suspects = [row for row in reader.streaks.verdicts() if _is_fruitless(row) or _repeats(row)]
    if not suspects:
        return []
    ongoing = _ongoing(reader, kinds, totals, is_populated=is_populated)
    publishers = defaultdict(list)
    for work in ongoing:
        publishers[work.flow.kind, work.flow.publishes].append(work)
    causes = (
        (row.kind, _cause(row, work, kinds, ongoing)) for row in suspects for work in publishers[row.kind, row.name][:1]
    )
    return [Stagnation(kind, cause) for kind, cause in causes if cause]


def findings(found: Iterable[Stagnation]) -> list[Finding]:
    causes = defaultdict(list)
    for kind, cause in found:
        causes[kind].append(cause)
    return [
        alert_finding(NOT_LEARNING.about(kind), f"kind {kind} is not learning: {listed(texts)}")
        for kind, texts in causes.items()
    ]


def add_to(health: PopulatorHealth, found: Iterable[Stagnation]) -> None:
    """For ``/populator``."""
    health["details"]["problems"] += [finding.says for finding in findings(found)]


def _is_fruitless(row: Verdicts) -> bool:
    return len(row.recent) == MOST_JOBS and NEW not in row.recent


def _repeats(row: Verdicts) -> bool:
    return row.recent.endswith(EQUAL * EQUAL_IN_A_ROW) or _since_recovery(row).count(EQUAL) >= EQUAL_AMONG_NEW


def _since_recovery(row: Verdicts) -> str:
    return row.recent.rpartition(NEW * NEW_TO_RECOVER)[2].lstrip(NEW)


def _cause(row: Verdicts, work: DeclaredWork, kinds: Kinds, ongoing: Sequence[DeclaredWork]) -> str:
    """Empty for ordinary work. A job that the clock or an upload starts may rightly find nothing new, and a
    triggered one may often pass on the model that it was given."""
    rule = kinds.by_name[row.kind].populate if work.by == "populator" else None
    is_timed = work.by == "schedule" or (rule is not None and rule.pending > 0 and rule.every_seconds > 0)
    may_find_nothing = (is_timed or _follows_uploads(work, ongoing)) and not _feeds_itself(work, ongoing)
    if _is_fruitless(row) and REJECTED in row.recent and not (may_find_nothing and row.gate == HAS_OUTPUTS):
        return f"its last {MOST_JOBS} jobs promoted nothing to {row.name}: {_shortfall(row)} (see job {row.job})"
    if may_find_nothing:
        return ""
    if not _is_fruitless(row) and (rule is None or not rule.pending):
        return ""
    jobs = _since_recovery(row)
    cause = f"{jobs.count(EQUAL)} of its last {len(jobs)} jobs repeated the previous outputs in {row.name}"
    if rule is None or not (rule.pending or rule.seed_param):
        advice = "Check that the program uses its inputs, and saves what it has learned"
    elif rule.seed_param:
        advice = f"Check that the program uses its inputs and its seed_param, {rule.seed_param}"
    else:
        advice = "If the program has a fixed seed, give each job its own with populate.seed_param"
    return f"{cause} (see job {row.job}). {advice}"


def _shortfall(row: Verdicts) -> str:
    if row.gate == HAS_OUTPUTS:
        return f"they left no new outputs, and publish_if is {HAS_OUTPUTS}"
    parts = []
    for number, bounds in (row.gate or {}).items():
        needs = " and ".join(f"at {'least' if side == 'min' else 'most'} {limit:g}" for side, limit in bounds.items())
        reached = " to ".join(dict.fromkeys(map(figure, row.reached[number])))
        parts.append(f"{number} was {reached}, and needs {needs}")
    if EQUAL in row.recent:
        parts.append(f"{row.recent.count(EQUAL)} passed, but repeated the previous outputs")
    return "; ".join(parts)


def _follows_uploads(work: DeclaredWork, ongoing: Sequence[DeclaredWork]) -> bool:
    """Whether it is triggered, and only by names that no recurring work publishes."""
    names = _triggers(work)
    return bool(names) and not any(other.flow.may_publish(name) for other in ongoing for name in names)


def _feeds_itself(work: DeclaredWork, ongoing: Sequence[DeclaredWork]) -> bool:
    """Whether what it publishes comes back to it, perhaps through other work."""
    reached: set[str] = set()
    names = {work.flow.publishes}
    while names:
        reached |= names
        readers = (other for other in ongoing if any(reading.name in names for reading in other.flow.readings))
        names = {other.flow.publishes for other in readers} - reached
    return any(reading.name in reached for reading in work.flow.readings)


def _ongoing(reader: QueueReader, kinds: Kinds, totals: Mapping[str, int], *, is_populated: bool) -> list[DeclaredWork]:
    """The work that will get more jobs. Triggered work is over once the work that triggers it is."""
    schedules = reader.schedules()
    active = {("schedule", row["name"]) for row in schedules if row["next_due_at"] is not None}
    for name, kind in kinds.by_name.items() if is_populated else ():
        rule = kind.populate
        if rule and (rule.pending or rule.after) and not is_done(reader, name, totals.get(name, rule.total)):
            active.add(("populator", name))
    states = set()
    for name, loop in kinds.loops.items() if is_populated else ():
        if not LoopProgress.of(loop, reader.files.find(name_of(name), 0)).is_enough(loop):
            active.add(("loop", name))
            states.add(name_of(name))
    ongoing = [work for work in declared_work.of_definition(kinds, schedules) if (work.by, work.name) in active]
    triggers = {name for work in ongoing for name in _triggers(work)}
    of_recurring_work = {name for name in triggers if reader.streaks.is_from_recurring_work(name)} - states
    while True:
        patterns = [work.flow for work in ongoing if "{" in work.flow.publishes]
        unpublished = of_recurring_work - {work.flow.publishes for work in ongoing}
        ended = {name for name in unpublished if not any(flow.may_publish(name) for flow in patterns)}
        remaining = [work for work in ongoing if ended.isdisjoint(_triggers(work))]
        if len(remaining) == len(ongoing):
            return ongoing
        ongoing = remaining


def _triggers(work: DeclaredWork) -> list[str]:
    return [reading.name for reading in work.flow.readings if reading.field == "populate.after"]
