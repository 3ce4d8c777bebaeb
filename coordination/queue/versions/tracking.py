"""Follows the jobs that belong to a series or choose their inputs late, through the table ``tracked_jobs``.

Other jobs pay for a search of their spec when they are created, and for a lookup in `unfinished` at each transition.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from coordination.jobs.series import MARK, WAS_STALE, place_of, series_of
from coordination.jobs.states import JobState
from coordination.queue import origins, specs
from coordination.queue.commands import NewJob
from coordination.queue.specs import StoredSpec
from coordination.queue.tables.streaks import Ended, Streaks
from coordination.queue.versions import choosing, series
from coordination.queue.versions.choosing import Gone, Window

# The outcomes of ``tracked_jobs``. That of an unfinished job is empty.
COMPLETED = "completed"
UNSUCCESSFUL = "unsuccessful"
_FINISH = (
    "UPDATE tracked_jobs AS t SET outcome = ?1, place = "
    "(SELECT coalesce(max(place), 0) + 1 FROM tracked_jobs WHERE outcome = ?1 AND series = t.series) WHERE seq = ?2"
)


class NotDue(Exception):
    """The versions that triggered a job were dropped or used before it started."""


def may_be_tracked(spec: bytes) -> bool:
    """Saves parsing the specs of other jobs."""
    return b'"series":{' in spec or b'"choice":"' in spec


class Tracking:
    """On the state machine's connection. Any thread may read `ended`, which counts the triggered jobs that finish."""

    def __init__(self, run: Callable[..., Any], streaks: Streaks) -> None:
        self._run = run
        self._streaks = streaks
        self.unfinished = {seq for (seq,) in run("SELECT seq FROM tracked_jobs WHERE outcome = ''").fetchall()}
        self.ended = 0

    def created(self, seq: int, job: NewJob, is_cancelled: bool, now_ms: int) -> None:
        spec = specs.parsed(job.spec)
        if MARK not in spec and not choosing.late_inputs(spec):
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
            self._open(seq, specs.parsed(self._spec(seq)))

    def _open(self, seq: int, spec: StoredSpec) -> None:
        self.unfinished.add(seq)
        choosing.protect(self._run, seq, choosing.late_inputs(spec).values(), with_trees=False)

    def prepare(self, seq: int, kind: str, now_ms: int) -> dict[str, Window]:
        """Chooses the inputs of a job that is about to be claimed, unless an earlier attempt has. Returns its windows
        by path. Raises Gone or NotDue, and then changes nothing."""
        stored = self._spec(seq)
        spec = specs.parsed(stored)
        mark = spec.get(MARK)
        changes: dict[str, Any] = {}
        if mark is not None and "after" in mark and "uses" not in mark:
            changes[MARK] = mark = mark | {"uses": series.uses_of(self._run, kind, mark, spec.get("inputs", {}))}
            if not series.is_due(self._run, mark):
                raise NotDue
        chosen = {}
        for path, given in choosing.late_inputs(spec).items():
            used = series.last_used(self._run, series_of(kind, mark), given["name"]) if mark else 0
            try:
                chosen[path] = choosing.choose(self._run, seq, given, now_ms, used)
            except Gone as error:
                raise Gone(f"there are no files for {path!r}: {error}") from None
        if chosen:
            changes["inputs"] = spec["inputs"] | {path: choice.input for path, choice in chosen.items()}
            untrusted = (path for path, choice in chosen.items() if choice.is_untrusted)
            changes[origins.INPUT] = spec.get(origins.INPUT) or next(untrusted, None)
            choosing.protect(self._run, seq, (choice.input for choice in chosen.values()), with_trees=True)
        if changes:
            self._run("UPDATE jobs SET spec = ? WHERE seq = ?", (specs.changed(stored, changes), seq))
        return {path: choice.window for path, choice in chosen.items() if choice.window is not None}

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
            series.note_completed(self._run, kind, mark, was_stale=WAS_STALE in spec)

    def _spec(self, seq: int) -> bytes:
        spec: bytes = self._run("SELECT spec FROM jobs WHERE seq = ?", (seq,)).fetchall()[0][0]
        return spec
