"""The table ``job_notes``: what the queue has noted about a job or an array since it was submitted.

A job's spec says what to run, and its notes say what has happened. They are stored apart because a spec is copied and
compared, as for a rerun, a stand-in or a cached step, and a copy must not inherit the past of another job. Most jobs
have no notes, and then no row.

Release 0.6.0 keeps the notes in the spec. So does this one until all voters are upgraded, through
`coordination.migrations.notes_in_specs`.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Literal, NotRequired, cast

from typing_extensions import TypedDict

from coordination.job_warnings import JobWarning
from coordination.migrations import notes_in_specs
from coordination.queue.arrays import Array, ArrayTable
from coordination.queue.rows import RunStatement

_OF_JOB = f"SELECT {notes_in_specs.ARE_MOVED}, (SELECT body FROM job_notes WHERE seq = ?)"  # noqa: S608 - a constant


class Resumed(TypedDict):
    """How the newest attempt of a job with `resume_with` was started."""

    attempt: int
    arguments: list[str]
    warnings: str
    details: NotRequired[list[JobWarning]]


class Checkpointed(TypedDict):
    attempt: int
    after_ms: int  # of run time


class PassedOver(TypedDict):
    """The last snapshot of `attempt` does not rank first."""

    attempt: int
    doubt: str
    to_upload: bool  # no other snapshot does either


class Fallback(TypedDict):
    """`attempt` failed before it saved, so the next one got another snapshot, or none."""

    attempt: int
    switched_after: int  # the same attempt, or the later one with which the fallback has failed too
    to_upload: bool


class UntrustedAttempts(TypedDict):
    """The files of the attempts from `first` to `last` may come from an untrusted node."""

    first: int
    last: int
    node: str  # one such node; empty if only an input has come from one
    seen: int  # the attempt that `cause` is about
    # It restores such files, or only some nodes of its gang or of its job's components are trusted.
    cause: Literal["", "files", "gang", "components"]


class UntrustedComponent(TypedDict):
    node: str  # as above
    confined_at: int  # attempts that were claimed before this entry must restart, to be confined


class JobNotes(TypedDict, total=False):
    # Written by `coordination.queue.versions`.
    published: int  # the version that its last run has made
    was_stale: bool  # it has completed from a stale start, and so has not used up its trigger
    # Once the inputs of a triggered job are chosen, by name: the last version that its series had used before, and the
    # last one that its completion uses.
    uses: Mapping[str, list[int]]
    started_under: int  # the definition in force when its inputs were last chosen, if it was submitted under another
    spoiled_by: str  # the withdrawn version from which the files of a service descend

    # Written by `retry`, `tables.resume_checks` and `tables.snapshots`.
    uncounted: list[int]  # the attempts that have renewed the job's attempts
    checkpointed: Checkpointed
    resumed: Resumed
    passed_over: PassedOver
    fallback: Fallback

    # Written by `components`. Both are indexes of journal entries.
    restarted_at: int
    waited_until: int

    # Written by `origins`.
    untrusted_attempts: UntrustedAttempts
    untrusted_component: UntrustedComponent


def of(run: RunStatement, seq: int) -> JobNotes:
    """The notes of the job or the array with this number."""
    ((are_moved, body),) = run(_OF_JOB, (seq,)).fetchall()
    return cast(JobNotes, json.loads(body or "{}") if are_moved else notes_in_specs.of(run, seq))


def of_id(run: RunStatement, id: str) -> JobNotes:
    """The notes of the job or the array with this id. There are none if it does not exist."""
    query = "SELECT seq FROM jobs WHERE id = ?1 UNION ALL SELECT seq FROM arrays WHERE id = ?1"
    rows = run(query, (id,)).fetchall()
    return of(run, rows[0][0]) if rows else {}


def change(run: RunStatement, seq: int, **changes: Any) -> None:
    """Replaces these notes of a job. A value of None removes its note."""
    if notes_in_specs.are_moved(run):
        _change_row(run, seq, changes)
    else:
        notes_in_specs.change(run, seq, changes)


def change_array(run: RunStatement, arrays: ArrayTable, array: Array, **changes: Any) -> None:
    """As `change`, for an array."""
    if notes_in_specs.are_moved(run):
        _change_row(run, array.seq, changes)
    else:
        notes_in_specs.change_array(arrays, array, changes)


def _change_row(run: RunStatement, seq: int, changes: Mapping[str, Any]) -> None:
    notes = {name: value for name, value in {**of(run, seq), **changes}.items() if value is not None}
    if notes:
        run("INSERT OR REPLACE INTO job_notes VALUES (?, ?)", (seq, json.dumps(notes)))
    else:
        run("DELETE FROM job_notes WHERE seq = ?", (seq,))
