"""Which jobs of each kind the populator should add now, by `populate.pending` or `populate.after`. Pure."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Annotated, Any, NamedTuple

from typing_extensions import TypedDict

from coordination.jobs import instances
from coordination.jobs.kinds import MAX_TRIGGERS, Kind, Kinds, Populate
from coordination.jobs.series import PAUSE_AFTER_FAILURES
from coordination.leader.auto_submit.delays import LONGEST_DELAY_SECONDS, delay_left, next_in, time_left
from coordination.responses import says
from coordination.wording import count

MAX_ADDED_AT_ONCE = 1_000
REPORT_AFTER_FAILURES = 5  # of one series in a row
MOST_EXPLAINED = 20  # series of one kind
GROUP = "populator"


@dataclass(frozen=True, slots=True, kw_only=True)
class SeriesState:
    """What the queue says about one series (`coordination.jobs.series`)."""

    failures: int = 0  # in a row, under the present definition
    failed_job: str = ""
    stale_starts: int = 0  # in a row
    since_failed: float = math.inf  # seconds; negative if the clock has gone back
    since_added: float = math.inf
    has_unfinished: bool = False
    held: str = ""  # why it must wait, as for a reader of its versions
    # Only with a trigger:
    triggered_job: str = ""  # the id of an unfinished one
    unused: Mapping[str, tuple[int, int]] = field(default_factory=dict)  # by name: (present, needed)

    @property
    def is_paused(self) -> bool:
        """Only without a trigger. A paused series gets one job at a time, to find out whether the fault has passed."""
        return self.failures >= PAUSE_AFTER_FAILURES

    @property
    def pause_left(self) -> float:
        """Seconds until the next try of a paused series. A job that never finishes must not prevent it for ever."""
        left = delay_left(self.failures - PAUSE_AFTER_FAILURES + 1, self.since_failed)
        return max(left, time_left(LONGEST_DELAY_SECONDS, self.since_added)) if self.has_unfinished else left

    @property
    def failures_in_words(self) -> str:
        latest = f", most recently {self.failed_job}" if self.failed_job else ""
        return f"{count(self.failures, 'job')} in a row failed{latest}"

    @property
    def pause_in_words(self) -> str:
        if not self.pause_left:
            return f"{self.failures_in_words}, and one more is due"
        if self.has_unfinished:
            return f"{self.failures_in_words}, waits for its unfinished jobs, {next_in(self.pause_left)} at the latest"
        return f"{self.failures_in_words}, {next_in(self.pause_left)}"


class Vacancy(NamedTuple):
    """An instance that can be submitted now."""

    key: str
    params: Mapping[str, Any]
    inherits_from: str = ""  # the id of an earlier instance


class Instances(NamedTuple):
    """What the queue says about the instances of a service kind."""

    running: int = 0
    notes: tuple[str, ...] = ()  # about the others
    vacancies: tuple[Vacancy, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class KindCounts:
    """What the queue says about one kind."""

    unfinished: int = 0
    submitted_ever: int = 0  # without those that were `replaced`
    replaced: int = 0  # with the starts of its instances; their seeds are not used again
    since_added: float = math.inf  # seconds since the populator last added some
    whole: SeriesState = field(default_factory=SeriesState)  # without a trigger, the failures of the kind as a whole
    series: Mapping[str, SeriesState] = field(default_factory=dict)  # by key; without a trigger, those with trouble
    instances: Instances = field(default_factory=Instances)

    def with_held(self, key: str, why: str) -> KindCounts:
        return replace(self, series={**self.series, key: replace(self.series.get(key, SeriesState()), held=why)})


@dataclass(frozen=True, slots=True)
class WantedJobs:
    """Jobs to add, as bodies of ``POST /jobs``, with a status message for ``/populator``."""

    kind: str
    jobs: list[dict[str, Any]]
    why: str
    is_paused: bool = False
    problems: tuple[str, ...] = ()  # of single series


def wanted_of(name: str, kind: Kind, have: KindCounts, *, force: bool, totals: Mapping[str, int]) -> WantedJobs:
    """The missing jobs of a populated kind. `force` overrides its pauses and delays, but not its total or its trigger.
    `totals` overrides the kinds' own totals."""
    assert kind.populate is not None
    decide = _by_place if kind.service else _by_trigger if kind.trigger else _by_count
    return decide(name, kind, kind.populate, have, totals.get(name, kind.populate.total), force)


def _by_count(name: str, kind: Kind, rule: Populate, have: KindCounts, total: int | None, force: bool) -> WantedJobs:
    lacking = max(rule.pending - have.unfinished, 0)
    why = f"{have.unfinished} of {rule.pending} in the queue"
    if total is not None:
        why += f", {have.submitted_ever} of {total} ever"
        lacking = min(lacking, max(total - have.submitted_ever, 0))
    if (left := time_left(rule.every_seconds, have.since_added)) and not force:
        lacking, why = 0, f"{why}, {next_in(left)}"
    is_paused = have.whole.is_paused and not force
    if is_paused:
        lacking = min(lacking, int(not have.whole.pause_left))
        why = f"paused: {have.whole.pause_in_words}; {why}"
    # A combination that always fails is paused alone, and the others get its share.
    variants = have.series if kind.variants.names and not force else {}
    room = {key: int(not state.pause_left) for key, state in variants.items() if state.is_paused}
    room |= {key: 0 for key, state in have.series.items() if state.held}
    jobs = _next_jobs(name, kind, have, min(lacking, MAX_ADDED_AT_ONCE), room)
    troubles = {
        key: trouble
        for key, state in have.series.items()
        if (trouble := trouble_of(state, counts_failures=bool(kind.variants.names), pauses=True))
    }
    notes = [_about(name, key, trouble) for key, trouble in sorted(troubles.items())]
    return WantedJobs(name, jobs, _explained([why, *notes]), is_paused=is_paused, problems=tuple(notes))


def _by_place(name: str, kind: Kind, rule: Populate, have: KindCounts, total: int | None, force: bool) -> WantedJobs:
    """An instance fails only by `no_retry_exit_codes` or for lack of an input. Its successor then has a delay."""
    notes = [f"{have.instances.running} of {count(rule.pending, 'instance')} running", *have.instances.notes]
    most = len(have.instances.vacancies)
    if total is not None:
        notes.append(f"{have.submitted_ever} of {total} ever")
        most = max(total - have.submitted_ever, 0)
    if (left := time_left(rule.every_seconds, have.since_added)) and not force:
        most, notes = 0, [*notes, next_in(left)]
    jobs: list[dict[str, Any]] = []
    for key, params, inherits_from in have.instances.vacancies:
        state = have.series.get(kind.series(name, params).key, SeriesState())
        if len(jobs) < most and not state.held and (force or not delay_left(state.failures, state.since_failed)):
            job = job_of(name, kind, params, have.submitted_ever + have.replaced + len(jobs)) | {instances.KEY: key}
            jobs.append(job | {"from": {".": inherits_from}} if inherits_from else job)
    troubles = [_about(name, key, text) for key, state in sorted(have.series.items()) if (text := trouble_of(state))]
    return WantedJobs(name, jobs, _explained([*notes, *troubles]), problems=tuple(troubles))


def _next_jobs(name: str, kind: Kind, have: KindCounts, lacking: int, room: dict[str, int]) -> list[dict[str, Any]]:
    """`room` limits the jobs of some series. A job that its series cannot take goes to the next one that can."""
    jobs: list[dict[str, Any]] = []
    cycle = min(kind.variants.cycle, MAX_TRIGGERS)
    place = have.submitted_ever
    skipped = 0
    while len(jobs) < lacking and skipped < cycle:
        params = kind.variants.at(place)
        place += 1
        key = kind.series(name, params).key if room else ""
        if room.get(key) == 0:
            skipped += 1
            continue
        if key in room:
            room[key] -= 1
        skipped = 0
        jobs.append(job_of(name, kind, params, have.submitted_ever + have.replaced + len(jobs)))
    return jobs


def _by_trigger(name: str, kind: Kind, rule: Populate, have: KindCounts, total: int | None, force: bool) -> WantedJobs:
    combinations = {kind.series(name, params).key: params for params in kind.combinations()}
    states = {key: have.series.get(key, SeriesState()) for key in combinations}
    jobs: list[dict[str, Any]] = []
    notes = dict.fromkeys(states, "")
    # The series that has waited longest comes first, so that none gets all of a `total`.
    for key, state in sorted(states.items(), key=lambda entry: -entry[1].since_added):
        number = have.submitted_ever + len(jobs)
        wait = f"{number} of {total} ever" if total is not None and number >= total else wait_of(state, rule, force)
        if not wait:
            jobs.append(job_of(name, kind, combinations[key], number + have.replaced))
        notes[key] = _about(name, key, wait or "a job was submitted")
    problems = (_about(name, key, trouble) for key, state in states.items() if (trouble := trouble_of(state)))
    return WantedJobs(name, jobs, _explained(list(notes.values())), problems=tuple(problems))


def wait_of(state: SeriesState, rule: Populate, force: bool) -> str:
    """Why a series with a trigger gets no job now, or ""."""
    if state.triggered_job:
        return f"job {state.triggered_job} is unfinished" + (
            f", after {state.failures_in_words}" if state.failures else ""
        )
    if lacking := [(name, has, needs) for name, (has, needs) in state.unused.items() if has < needs]:
        return " and ".join(f"{has} of {needs} new versions of {name}" for name, has, needs in lacking)
    if state.held:
        return f"waits, because {state.held}"
    interval_left = time_left(rule.every_seconds, state.since_added)
    if (left := delay_left(state.failures, state.since_failed)) and not force:
        return f"{state.failures_in_words}, {next_in(max(left, interval_left))}"
    if interval_left and not force:
        return next_in(interval_left)
    return ""


def trouble_of(state: SeriesState, *, counts_failures: bool = True, pauses: bool = False) -> str:
    """What an operator should know about a series, or ""."""
    if state.held:
        return f"waits, because {state.held}"
    if any(has < needs for has, needs in state.unused.values()):
        return ""  # no work is due
    if state.stale_starts >= REPORT_AFTER_FAILURES:
        return f"{count(state.stale_starts, 'job')} in a row had a stale start, and published nothing"
    if not counts_failures or state.failures < REPORT_AFTER_FAILURES:
        return ""
    return state.pause_in_words if pauses and state.is_paused else state.failures_in_words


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
    submitted: Annotated[int, says("total number of jobs submitted by any user, without replaced ones")]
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


def job_of(name: str, kind: Kind, varied: Mapping[str, Any], number: int) -> dict[str, Any]:
    """Job number `number` of a populated kind."""
    params = dict(varied)
    if kind.populate is not None and kind.populate.seed_param is not None:
        params[kind.populate.seed_param] = number + 1
    return {"kind": name, "params": params, "group": kind.group if "group" in kind.model_fields_set else GROUP}
