"""Adds the state machine's transitions and the leader's observations to the history.

Nothing is recorded before the first `commands.Observe`, so all voters start at the same entry. Amounts are written at
the end of each entry and not of each batch, because a sum of floats depends on its order.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from functools import lru_cache
from itertools import islice
from typing import Any, Protocol

from coordination.causes import RETRY
from coordination.jobs.lane_caches import lane_cache
from coordination.jobs.series import place_of
from coordination.jobs.spelling import RECURRING
from coordination.jobs.states import JobState
from coordination.jobs.training_loops import name_of
from coordination.jobs.values.file_names import is_temporary
from coordination.queue import commands as c
from coordination.queue import specs
from coordination.queue.history import incidents, intervals, moments, numbers, subjects, totals
from coordination.queue.history.subjects import Subject, Subjects
from coordination.queue.history.totals import Totals
from coordination.queue.specs import StoredSpec
from coordination.queue.tables import definition, job_notes
from coordination.queue.tables.access import AccessReads
from coordination.queue.versions.choosing import shortened
from coordination.queue.versions.names import Names
from coordination.queue.versions.rolling_back import RollBackPlan

POPULATOR, LOOP, SCHEDULE, USER = "populator", "loop", "schedule", "user"  # the first word of `Subject.submitter`
MOST_VARIANT_CHARS = 1_000  # a longer variant is merged into its kind
MOST_WITHDRAWN_NAMES = 20
LONGEST_MS = 366 * intervals.DAY  # of an attempt, whatever start its worker reports
_LOOPS = name_of("")
_NO_VARIANT = "{}"
_NO_RESULTS = (None, b"{}")
_GIVEN_UP = (
    "SELECT max(at_ms) FROM history WHERE seq = ? AND attempt = ? AND reason IN ('retry: lease_lapsed', 'lease_lapsed')"
)
_LAST_METRICS = "SELECT body FROM metrics WHERE seq = j.seq AND attempt = j.attempt"


class Job(Protocol):
    """A job's row before a transition."""

    @property
    def seq(self) -> int: ...
    @property
    def kind(self) -> str: ...
    @property
    def group(self) -> str: ...
    @property
    def state(self) -> str: ...
    @property
    def attempt(self) -> int: ...
    @property
    def started_ms(self) -> int | None: ...


class Recording:
    """On the state machine's connection. `is_tracked` and `schedule_of` take a job's number, and spare the jobs of
    users a query. They know only unfinished jobs, so this class must see a transition first."""

    def __init__(
        self,
        run: Callable[..., Any],
        is_tracked: Callable[[int], bool],
        schedule_of: Callable[[int], str | None],
        names: Names,
    ) -> None:
        self._run, self._is_tracked, self._schedule_of = run, is_tracked, schedule_of
        self._names = names
        self._subjects = Subjects(run)
        self.is_on = bool(run("SELECT 1 FROM history_start").fetchall())
        self._counted_until: dict[int, int] = dict(run("SELECT seq, counted_ms FROM history_resumed").fetchall())
        self._work: dict[Subject, Totals] = {}  # of the current entry

    def observe(self, command: c.Observe, now_ms: int) -> None:
        if not self.is_on:
            self.is_on = True
            self._run("INSERT INTO history_start (at_ms) VALUES (?)", (now_ms,))
            if body := AccessReads(self._run).body(definition.DEFINITION, definition.NAME):
                self._add_definition(body, json.loads(body)["at_ms"])
        capacity = self._subjects.id_of(Subject(subjects.CAPACITY), now_ms)
        for at_ms, counters in command.usage:
            intervals.add(self._run, capacity, at_ms, Totals(counters))
        if command.outage is not None:
            since_ms, until_ms, cause = command.outage
            incidents.add_past(self._run, c.Trouble("no_leader", "", "", "critical", cause, since_ms), until_ms)
        incidents.reconcile(self._run, command.troubles, now_ms)

    def end_entry(self, now_ms: int) -> None:
        for subject, amounts in self._work.items():
            id = self._subjects.id_of(subject, now_ms, is_recurring=subject.submitter != USER)
            intervals.add(self._run, id, now_ms, amounts)
        self._work.clear()

    # -- jobs ----------------------------------------------------------------------------------------------------------

    def moved(self, job: Job, lane: str, new: JobState, reason: str | None, now_ms: int) -> None:
        """For every transition outside `completed_in_bulk`."""
        if not self.is_on:
            return
        counters = self._time_of(job.seq, job.started_ms, lane, now_ms) if job.state == JobState.RUNNING else {}
        if new in (JobState.COMPLETED, JobState.FAILED):
            counters[totals.COMPLETED if new == JobState.COMPLETED else totals.FAILED] = 1
        elif reason is not None and reason.startswith(RETRY):
            counters[totals.RETRIED] = 1
        if counters:
            self._add(self._subject_of(job)[0], Totals(counters))

    def reported(self, job: Job, result: bytes | None, metrics: bytes | None) -> None:
        """For a job that is about to complete."""
        if self.is_on and (result not in _NO_RESULTS or metrics is not None):
            subject, spec = self._subject_of(job)
            self._add(subject, Totals.of_numbers(numbers.of_job(result, metrics, _thresholds(spec))))

    def completed_in_bulk(self, ends: Sequence[tuple[Job, str, c.AttemptDone]], now_ms: int) -> None:
        """Equals `reported` and `moved` for each job, which comes with its lane."""
        if not self.is_on:
            return
        counted: dict[Subject, list[int]] = {}
        for job, lane, item in ends:
            self.reported(job, item.result, item.metrics)
            started_ms = job.started_ms if job.state == JobState.RUNNING else item.started_ms
            ran_ms = self._ran_ms(job.seq, started_ms, now_ms)
            sums = counted.setdefault(self._subject_of(job)[0], [0, 0, 0])
            sums[0] += 1
            sums[1] += ran_ms
            sums[2] += round(ran_ms * _gpus_of(lane))
        for subject, sums in counted.items():
            self._add(subject, Totals(dict(zip((totals.COMPLETED, totals.RUN_MS, totals.GPU_MS), sums, strict=True))))

    def resumed(self, job: Job) -> None:
        """For an attempt that was given up, and continues. Its time until then has been counted."""
        if self.is_on and job.started_ms is not None:
            ((counted_ms,),) = self._run(_GIVEN_UP, (job.seq, job.attempt)).fetchall()
            if counted_ms is not None:
                self._counted_until[job.seq] = counted_ms
                self._run("INSERT OR REPLACE INTO history_resumed VALUES (?, ?)", (job.seq, counted_ms))

    def _time_of(self, seq: int, started_ms: int | None, lane: str, now_ms: int) -> dict[str, int]:
        ran_ms = self._ran_ms(seq, started_ms, now_ms)
        return {totals.RUN_MS: ran_ms, totals.GPU_MS: round(ran_ms * _gpus_of(lane))}

    def _ran_ms(self, seq: int, started_ms: int | None, now_ms: int) -> int:
        """The start is on the worker's clock, and the end on the leader's."""
        if seq in self._counted_until:
            started_ms = max(started_ms or 0, self._counted_until.pop(seq))
            self._run("DELETE FROM history_resumed WHERE seq = ?", (seq,))
        return min(max(now_ms - started_ms, 0), LONGEST_MS) if started_ms else 0

    def _add(self, subject: Subject, amounts: Totals) -> None:
        self._work[subject] = self._work[subject].plus(amounts) if subject in self._work else amounts

    def _subject_of(self, job: Job) -> tuple[Subject, StoredSpec]:
        """Also returns the spec of a tracked job. Anyone may submit to a loop's group, but only the leader marks a job
        as recurring."""
        is_in_loop_group = job.group.startswith(_LOOPS)
        if not (is_in_loop_group or self._is_tracked(job.seq)):
            return _subject_of_kind(job.kind, self._schedule_of(job.seq)), {}
        spec = specs.parsed(self._run("SELECT spec FROM jobs WHERE seq = ?", (job.seq,)).fetchall()[0][0])
        mark = place_of(spec)
        if mark is not None and mark["by"] == POPULATOR:
            submitter: str = POPULATOR
        elif (schedule := self._schedule_of(job.seq)) is not None:
            submitter = f"{SCHEDULE} {schedule}"
        elif is_in_loop_group and spec.get(RECURRING):
            submitter = f"{LOOP} {job.group.removeprefix(_LOOPS)}"
        else:
            submitter = USER
        variant = dict(mark["params"]) if mark is not None else {}
        if self._names.is_upgraded and submitter != USER and spec.get("publish"):
            variant[subjects.PUBLISHES] = spec["publish"]
        if not variant:
            return Subject(subjects.KIND, job.kind, _NO_VARIANT, submitter), spec
        subject = Subject(subjects.VARIANT, job.kind, json.dumps(variant, sort_keys=True), submitter)
        return subject if len(subject.variant) <= MOST_VARIANT_CHARS else subject.parent, spec

    # -- names and definitions -----------------------------------------------------------------------------------------

    def published_by(self, job: Job, item: c.AttemptDone, now_ms: int) -> None:
        """For a job whose outputs have become a new version."""
        if self.is_on:
            spec = specs.parsed(self._run("SELECT spec FROM jobs WHERE seq = ?", (job.seq,)).fetchall()[0][0])
            found = numbers.of_job(item.result, item.metrics, _thresholds(spec))
            fields = {"version": job_notes.of(self._run, job.seq)["published"], "job": item.id, "kind": job.kind}
            self._add_publication(str(spec["publish"]), fields, found, now_ms, is_recurring=place_of(spec) is not None)

    def published_path(self, job: Job, id: str, version: int, now_ms: int) -> None:
        """For a new version of a running service."""
        if self.is_on:
            spec = specs.parsed(self._run("SELECT spec FROM jobs WHERE seq = ?", (job.seq,)).fetchall()[0][0])
            fields = {"version": version, "job": id, "kind": job.kind}
            self._add_publication(str(spec["publish"]), fields, {}, now_ms, is_recurring=place_of(spec) is not None)

    def put(self, command: c.PutFiles, version: int, now_ms: int) -> None:
        """For a new version that is an upload, a loop's state or a cached result. The package of an invite lacks
        `numbers_once`, and is only for admins."""
        if self.is_on and command.numbers_once and not is_temporary(command.name):
            query = f"SELECT kind, result, ({_LAST_METRICS}) FROM jobs j WHERE id = ?"  # noqa: S608 - a constant
            ((kind, result, metrics),) = self._run(query, (command.job,)).fetchall() or [(None, None, None)]
            fields = {"version": version, "job": command.job or None, "kind": kind}
            found, is_recurring = numbers.of_job(result, metrics), command.name.startswith(_LOOPS)
            self._add_publication(command.name, fields, found, now_ms, is_recurring=is_recurring)

    def _add_publication(
        self, name: str, fields: dict[str, Any], found: dict[str, float], now_ms: int, *, is_recurring: bool
    ) -> None:
        id = self._subjects.id_of(Subject(subjects.NAME, name), now_ms, is_recurring=is_recurring)
        intervals.add(self._run, id, now_ms, Totals({totals.PUBLISHED: 1}))
        kept = dict(islice(found.items(), totals.MOST_NUMBERS))
        moments.add(self._run, id, moments.PUBLICATION, now_ms, {"name": name, **fields, "numbers": kept})

    def dropped(self, command: c.DropFiles, now_ms: int) -> None:
        if self.is_on and command.by_hand and not is_temporary(command.name):
            id = self._subjects.id_of(Subject(subjects.NAME, command.name), now_ms, is_recurring=False)
            fields = {"name": command.name, "version": command.version or None, "user": command.user or None}
            moments.add(self._run, id, moments.DROP, now_ms, fields)

    def rolled_back(self, command: c.RollBack, plan: RollBackPlan, now_ms: int) -> None:
        if self.is_on:
            id = self._subjects.id_of(Subject(subjects.NAME, command.name), now_ms, is_recurring=False)
            withdrawn = [shortened(versions) for versions in plan["withdrawn"][:MOST_WITHDRAWN_NAMES]]
            fields = {"name": command.name, "version": command.version, "user": command.user or None}
            moments.add(self._run, id, moments.DROP, now_ms, fields | {"withdrawn": withdrawn})

    def access_changed(self, command: c.ChangeAccess, now_ms: int) -> None:
        if not self.is_on:
            return
        for change in command.changes:
            if (change.kind, change.name) == (definition.DEFINITION, definition.NAME):
                self._add_definition(change.body, now_ms)

    def _add_definition(self, body: str, at_ms: int) -> None:
        record = json.loads(body or "{}")
        fields = {name: record.get(name) for name in ("version", "user", "reverted_to")}
        id = self._subjects.id_of(Subject(subjects.DEFINITION), at_ms)
        moments.add(self._run, id, moments.DEFINITION, at_ms, fields)


@lru_cache(maxsize=64)
def _subject_of_kind(kind: str, schedule: str | None) -> Subject:
    """The subject of a job that belongs to no series or loop. It is cached, because such jobs complete in thousands."""
    return Subject(subjects.KIND, kind, _NO_VARIANT, USER if schedule is None else f"{SCHEDULE} {schedule}")


def _thresholds(spec: StoredSpec) -> list[str]:
    condition = spec.get("publish_if")
    return list(condition) if isinstance(condition, dict) else []


@lane_cache
def _gpus_of(lane: str) -> float:
    """Of all members of a gang. A shared GPU counts by its share."""
    requires = json.loads(lane)
    return float(requires.get("gpus", 0) * requires.get("gpu_share", 1.0) * requires.get("nodes", 1))
