"""Which jobs of each kind the populator should add now, by `populate.pending` or `populate.after`. Pure."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Annotated, Any

from typing_extensions import TypedDict

from coordination.backoff import doubled
from coordination.jobs.kinds import MAX_TRIGGERS, Kind, Kinds, Populate
from coordination.responses import says
from coordination.wording import count

MAX_ADDED_AT_ONCE = 1_000
PAUSE_AFTER_FAILURES = 10  # in the last hour, with no completion; more jobs would only waste resources
REPORT_AFTER_FAILURES = 5  # of one series in a row
FIRST_DELAY_SECONDS = 10.0  # after the first failure of a series; it doubles with each further one
LONGEST_DELAY_SECONDS = 3_600.0
MOST_EXPLAINED = 20  # series of one kind
GROUP = "populator"


@dataclass(frozen=True, slots=True, kw_only=True)
class SeriesState:
    """What the queue says about one series (`coordination.jobs.series`)."""

    failures: int = 0  # in a row
    failed_job: str = ""
    stale_starts: int = 0  # in a row
    since_failed: float = math.inf  # seconds
    since_added: float = math.inf
    has_unfinished: bool = False
    held: str = ""  # why it must wait, as for a reader of its versions
    # Only with a trigger:
    triggered_job: str = ""  # the id of an unfinished one
    unused: Mapping[str, tuple[int, int]] = field(default_factory=dict)  # by name: (present, needed)

    @property
    def delay_left(self) -> float:
        """Seconds until a failed job may be submitted again."""
        delay = doubled(FIRST_DELAY_SECONDS, self.failures, LONGEST_DELAY_SECONDS) if self.failures else 0.0
        return max(delay - self.since_failed, 0.0)

    @property
    def failures_in_words(self) -> str:
        return f"{count(self.failures, 'job')} in a row failed, most recently {self.failed_job}"


@dataclass(frozen=True, slots=True, kw_only=True)
class KindCounts:
    """The job counts of one kind: unfinished now, submitted in total, and finished in the last hour."""

    unfinished: int = 0
    submitted_ever: int = 0
    completed_hour: int = 0
    failed_hour: int = 0
    since_added: float = math.inf  # seconds since the populator last added some
    series: Mapping[str, SeriesState] = field(default_factory=dict)  # by key; without a trigger, those with trouble

    def with_held(self, key: str, why: str) -> KindCounts:
        return replace(self, series={**self.series, key: replace(self.series.get(key, SeriesState()), held=why)})


@dataclass(frozen=True, slots=True)
class Wanted:
    """Jobs to add, as bodies of ``POST /jobs``, with a status message for ``/populator``."""

    kind: str
    jobs: list[dict[str, Any]]
    why: str
    is_paused: bool = False
    problems: tuple[str, ...] = ()  # of single series


def wanted_of(name: str, kind: Kind, have: KindCounts, *, force: bool, totals: Mapping[str, int]) -> Wanted:
    """The missing jobs of a populated kind. `force` overrides its pauses and delays, but not its total or its trigger.
    `totals` overrides the kinds' own totals."""
    assert kind.populate is not None
    decide = _by_trigger if kind.trigger else _by_count
    return decide(name, kind, kind.populate, have, totals.get(name, kind.populate.total), force)


def _by_count(name: str, kind: Kind, rule: Populate, have: KindCounts, total: int | None, force: bool) -> Wanted:
    lacking = max(rule.pending - have.unfinished, 0)
    why = f"{have.unfinished} of {rule.pending} in the queue"
    if total is not None:
        why += f", {have.submitted_ever} of {total} ever"
        lacking = min(lacking, max(total - have.submitted_ever, 0))
    if have.since_added < rule.every_seconds and not force:
        lacking, why = 0, f"{why}, next in {rule.every_seconds - have.since_added:.0f} s"
    # A combination that always fails is paused alone, and its failures do not count against the others.
    paused = {key: state for key, state in have.series.items() if rule.vary and state.failures >= PAUSE_AFTER_FAILURES}
    failed_otherwise = have.failed_hour - sum(state.failures for state in paused.values())
    if failed_otherwise >= PAUSE_AFTER_FAILURES and have.completed_hour == 0 and not force:
        return Wanted(name, [], f"paused: all {have.failed_hour} of the last hour failed", is_paused=True)
    room = {key: int(not state.delay_left and not state.has_unfinished) for key, state in paused.items() if not force}
    room |= {key: 0 for key, state in have.series.items() if state.held}
    jobs = _next_jobs(name, kind, rule, have.submitted_ever, min(lacking, MAX_ADDED_AT_ONCE), room)
    troubles = {
        key: trouble
        for key, state in have.series.items()
        if (trouble := _trouble(state, counts_failures=bool(rule.vary)))
    }
    notes = [_about(name, key, trouble) for key, trouble in sorted(troubles.items())]
    return Wanted(name, jobs, _explained([why, *notes]), problems=tuple(notes))


def _next_jobs(
    name: str, kind: Kind, rule: Populate, first: int, lacking: int, room: dict[str, int]
) -> list[dict[str, Any]]:
    """`room` limits the jobs of some series. A job that its series cannot take goes to the next one that can."""
    jobs: list[dict[str, Any]] = []
    cycle = min(math.prod(map(len, rule.vary.values())), MAX_TRIGGERS)
    place = first
    skipped = 0
    while len(jobs) < lacking and skipped < cycle:
        params = _varied(rule, place)
        place += 1
        key = kind.series(name, params).key if room else ""
        if room.get(key) == 0:
            skipped += 1
            continue
        if key in room:
            room[key] -= 1
        skipped = 0
        jobs.append(job_of(name, kind, params, first + len(jobs)))
    return jobs


def _by_trigger(name: str, kind: Kind, rule: Populate, have: KindCounts, total: int | None, force: bool) -> Wanted:
    combinations = {kind.series(name, params).key: params for params in kind.combinations()}
    states = {key: have.series.get(key, SeriesState()) for key in combinations}
    jobs: list[dict[str, Any]] = []
    notes = dict.fromkeys(states, "")
    # The series that has waited longest comes first, so that none gets all of a `total`.
    for key, state in sorted(states.items(), key=lambda entry: -entry[1].since_added):
        number = have.submitted_ever + len(jobs)
        wait = f"{number} of {total} ever" if total is not None and number >= total else _wait(state, rule, force)
        if not wait:
            jobs.append(job_of(name, kind, combinations[key], number))
        notes[key] = _about(name, key, wait or "a job was submitted")
    problems = (_about(name, key, trouble) for key, state in states.items() if (trouble := _trouble(state)))
    return Wanted(name, jobs, _explained(list(notes.values())), problems=tuple(problems))


def _wait(state: SeriesState, rule: Populate, force: bool) -> str:
    """Why a series with a trigger gets no job now, or ""."""
    if state.triggered_job:
        return f"job {state.triggered_job} is unfinished" + (
            f", after {state.failures_in_words}" if state.failures else ""
        )
    if lacking := [(name, has, needs) for name, (has, needs) in state.unused.items() if has < needs]:
        return " and ".join(f"{has} of {needs} new versions of {name}" for name, has, needs in lacking)
    if state.held:
        return f"waits, because {state.held}"
    if state.delay_left and not force:
        return f"{state.failures_in_words}, next in {math.ceil(state.delay_left)} s"
    if state.since_added < rule.every_seconds and not force:
        return f"next in {rule.every_seconds - state.since_added:.0f} s"
    return ""


def _trouble(state: SeriesState, *, counts_failures: bool = True) -> str:
    """What an operator should know about a series, or ""."""
    if state.held:
        return f"waits, because {state.held}"
    if any(has < needs for has, needs in state.unused.values()):
        return ""  # no work is due
    if state.stale_starts >= REPORT_AFTER_FAILURES:
        return f"{count(state.stale_starts, 'job')} in a row had a stale start, and published nothing"
    return state.failures_in_words if counts_failures and state.failures >= REPORT_AFTER_FAILURES else ""


def _about(kind: str, key: str, text: str) -> str:
    """Such as ``size=9: 37 of 50 new versions of games-9``."""
    return text if key == kind else f"{key.removeprefix(f'{kind} ')}: {text}"


def _explained(notes: list[str]) -> str:
    more = len(notes) - MOST_EXPLAINED
    return "; ".join(notes[:MOST_EXPLAINED]) + (f"; and {more:,} more" if more > 0 else "")


class PopulatorTarget(TypedDict):
    """The populator's target for one kind, and the current counts."""

    pending: Annotated[int, says("target number of unfinished jobs; 0 for a kind with `populate.after`")]
    unfinished: Annotated[int, says("current number of unfinished jobs")]
    total: Annotated[int | None, says("limit on the total number of jobs; null: no limit")]
    submitted: Annotated[int, says("total number of jobs submitted, by any user")]
    every_seconds: Annotated[float, says("minimum interval between two refills")]


def targets(
    kinds: Kinds, counts: dict[str, KindCounts], *, totals: Mapping[str, int] | None = None
) -> dict[str, PopulatorTarget]:
    """The target and current counts of each kind, for ``/populator``."""
    found: dict[str, PopulatorTarget] = {}
    for name, kind in sorted(kinds.by_name.items()):
        if kind.populate is not None:
            have = counts.get(name, KindCounts())
            found[name] = {
                "pending": kind.populate.pending,
                "unfinished": have.unfinished,
                "total": (totals or {}).get(name, kind.populate.total),
                "submitted": have.submitted_ever,
                "every_seconds": kind.populate.every_seconds,
            }
    return found


def _varied(rule: Populate, place: int) -> dict[str, Any]:
    """The combination at this place of the cycle: each param takes its next value, like the digits of a counter."""
    params = {}
    for name, values in sorted(rule.vary.items()):
        place, at = divmod(place, len(values))
        params[name] = values[at]
    return params


def job_of(name: str, kind: Kind, varied: Mapping[str, Any], number: int) -> dict[str, Any]:
    """Job number `number` of a populated kind."""
    params = dict(varied)
    if kind.populate is not None and kind.populate.seed_param is not None:
        params[kind.populate.seed_param] = number + 1
    return {"kind": name, "params": params, "group": kind.group if "group" in kind.model_fields_set else GROUP}
