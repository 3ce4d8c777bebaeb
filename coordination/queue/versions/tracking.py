"""Follows the jobs of series, those with late inputs and services that publish, in the table ``tracked_jobs``.

Other jobs pay for a search of their spec when they are created, and for a lookup in `unfinished` at each transition.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from coordination.jobs.records import Input
from coordination.jobs.series import MARK, place_of, series_of
from coordination.jobs.spelling import RECURRING
from coordination.jobs.states import JobState
from coordination.jobs.values import choices
from coordination.queue import origins, specs
from coordination.queue.commands import AttemptDone, NewJob
from coordination.queue.specs import StoredSpec
from coordination.queue.tables import job_notes
from coordination.queue.tables.streaks import Ended, Streaks
from coordination.queue.versions import choosing, descent, keeping, making, series, serving
from coordination.queue.versions.choosing import Chosen, Gone, Window
from coordination.queue.versions.series import COMPLETED, UNSUCCESSFUL

_FINISH = (
    "UPDATE tracked_jobs AS t SET outcome = ?1, place = "
    "(SELECT coalesce(max(place), 0) + 1 FROM tracked_jobs WHERE outcome = ?1 AND series = t.series) WHERE seq = ?2"
)


class NotDue(Exception):
    """The versions that triggered a job were dropped or used before it started."""


def may_be_tracked(spec: bytes) -> bool:
    """Saves parsing the specs of other jobs."""
    return b'"series":{' in spec or b'"choice":"' in spec or (b'"service":' in spec and b'"publish":' in spec)


class Tracking:
    """On the state machine's connection. Any thread may read `ended`, which counts the triggered jobs that finish."""

    def __init__(self, run: Callable[..., Any], streaks: Streaks) -> None:
        self._run = run
        self._streaks = streaks
        self.unfinished = {seq for (seq,) in run("SELECT seq FROM tracked_jobs WHERE outcome = ''").fetchall()}
        self.ended = 0

    def created(self, seq: int, job: NewJob, is_cancelled: bool, now_ms: int) -> None:
        spec = specs.parsed(job.spec)
        if MARK not in spec and not choosing.late_inputs(spec) and not ("service" in spec and "publish" in spec):
            return
        mark = place_of(spec)
        if mark is not None:
            series.note_submitted(self._run, job.kind, mark, now_ms)
        self._run("INSERT INTO tracked_jobs VALUES (?, ?, '', 0)", (seq, mark["key"] if mark else ""))
        if is_cancelled:
            self._run(_FINISH, (UNSUCCESSFUL, seq))
        else:
            self._open(seq, spec)

    def retried(self, seq: int) -> None:
        """For any finished job that runs again."""
        if self._run("UPDATE tracked_jobs SET outcome = '' WHERE seq = ? RETURNING seq", (seq,)).fetchall():
            self._open(seq, spec := specs.parsed(self._spec(seq)))
            if "service" in spec:  # a roll-back marks only the unfinished ones
                serving.mark_if_spoiled(self._run, seq, spec)

    def _open(self, seq: int, spec: StoredSpec) -> None:
        self.unfinished.add(seq)
        choosing.protect(self._run, seq, choosing.late_inputs(spec).values(), with_trees=False)

    def prepare(self, seq: int, kind: str, now_ms: int, *, with_descent: bool) -> dict[str, Window]:
        """Chooses the inputs of a job that is about to be claimed, unless an earlier attempt has, and they are neither
        followed nor a service's. Returns its windows by path. Raises Gone, NotDue or NoVersionYet. `with_descent` is
        `Names.is_upgraded`."""
        stored = self._spec(seq)
        spec = specs.parsed(stored)
        if with_descent and "service" in spec and (name := serving.awaited_name(self._run, spec)):
            raise serving.NoVersionYet(serving.WAITS_FOR + name)
        notes = job_notes.of(self._run, seq)
        if "spoiled_by" in notes:
            serving.start_afresh(self._run, seq, spec)
        if chooses_again := with_descent and ("service" in spec or "follow" in spec):
            spec["inputs"] = serving.unchosen_inputs(spec)
        mark = spec.get(MARK)
        changes: dict[str, Any] = {}
        new_notes: dict[str, Any] = {}
        if mark is not None and "after" in mark and "uses" not in notes:
            new_notes["uses"] = series.uses_of(self._run, kind, mark, spec.get("inputs", {}))
            if not series.is_due(self._run, mark, new_notes["uses"], spec.get("inputs", {})):
                raise NotDue
        chosen = {}
        for path, given in choosing.late_inputs(spec).items():
            used = series.position(self._run, series_of(kind, mark), given["name"]) if mark else None
            try:
                chosen[path] = choosing.choose(self._run, seq, given, now_ms, used or 0)
            except Gone as error:
                raise Gone(f"there are no files for {path!r}: {error}") from None
            if with_descent and "versions" not in given:
                chosen[path] = self._described(chosen[path], spec, now_ms, used)
                new_notes["started_under"] = making.later_definition(self._run, spec)
        if chosen:
            changes["inputs"] = spec["inputs"] | {path: choice.input for path, choice in chosen.items()}
            untrusted = (path for path, choice in chosen.items() if choice.is_untrusted)
            changes[origins.INPUT] = spec.get(origins.INPUT) or next(untrusted, None)
            if chooses_again:
                choosing.release(self._run, seq)
            choosing.protect(self._run, seq, (choice.input for choice in chosen.values()), with_trees=True)
        if mark is not None:
            changes |= serving.new_seed(self._run, kind, spec)
        if changes:
            self._run("UPDATE jobs SET spec = ? WHERE seq = ?", (specs.changed(stored, changes), seq))
        if new_notes:
            job_notes.change(self._run, seq, **new_notes)
        if chosen and with_descent:
            descent.note_job(self._run, seq, spec | {"inputs": changes["inputs"]})
            for choice in chosen.values():
                if "missed" in choice.input and spec.get(RECURRING):
                    keeping.note_missed(self._run, kind, choice.input, now_ms)
        return {path: choice.window for path, choice in chosen.items() if choice.window is not None}

    def _described(self, choice: Chosen, spec: StoredSpec, now_ms: int, used: int | None) -> Chosen:
        """Adds what a first choice has passed over: deleted versions, and those after the one that has its tag."""
        given: Input = choice.input
        if missed := keeping.missed_by(self._run, given, now_ms, used):
            given = given | {"missed": missed}
        if choices.is_tag(given["choice"]) and given["name"] == spec.get("publish"):
            given = given | {"newest": choosing.select(self._run, given["name"], choices.LATEST, now_ms)[0]}
        return choice._replace(input=given)

    def with_warnings(self, seq: int, item: AttemptDone) -> AttemptDone:
        """For the successful attempt of a job in `unfinished`."""
        if b'"missed":' in (stored := self._spec(seq)):
            for warning in keeping.warnings_about_missed(specs.parsed(stored).get("inputs", {}).values()):
                item = making.warned(item, warning)
        return item

    def finished(self, seq: int, kind: str, state: JobState, now_ms: int) -> None:
        """For a job in `unfinished`."""
        self.unfinished.remove(seq)
        self._run(_FINISH, (COMPLETED if state == JobState.COMPLETED else UNSUCCESSFUL, seq))
        choosing.release(self._run, seq)
        spec = specs.parsed(self._spec(seq))
        mark = place_of(spec)
        if mark is None or mark["by"] != "populator":
            return
        self.ended += "after" in mark
        self._streaks.populated_job_ended(mark, Ended(seq, kind, state, now_ms))
        if state == JobState.COMPLETED:
            series.note_completed(self._run, kind, mark, job_notes.of(self._run, seq))

    def _spec(self, seq: int) -> bytes:
        spec: bytes = self._run("SELECT spec FROM jobs WHERE seq = ?", (seq,)).fetchall()[0][0]
        return spec
