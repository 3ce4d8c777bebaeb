"""The table ``resume_checks``: the attempts that did not resume, and the attempts of gangs in which a member did.

The reports about one attempt are merged, so their order and their repetition change nothing. The rows hold facts, which
`coordination.reads.resume_warnings` puts into words.

How the newest attempt of a job with `resume_with` was started is in `job_notes` instead.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from coordination.job_warnings import JobWarning
from coordination.migrations import warnings as stored_warnings
from coordination.queue.commands import NoteResume, ResumeCheck
from coordination.queue.rows import RunStatement
from coordination.queue.tables import job_notes

MOST_ATTEMPTS = 20  # with a warning, per job: a service may restart without end
_FAILED = "(steps <> '' OR (saved <> '' AND NOT has_read))"
_ROWS = (
    "SELECT id, r.attempt, has_read, saved, steps, restored_from, r.checkpoint, got_arguments "
    "FROM resume_checks r CROSS JOIN jobs USING (seq)"
)


def add(run: RunStatement, items: Iterable[ResumeCheck]) -> list[ResumeCheck]:
    """Records the reports, and returns the merged ones that are warnings."""
    warnings = []
    for item in items:
        job = run("SELECT seq FROM jobs WHERE id = ? AND attempt >= ?", (item.id, item.attempt)).fetchone()
        if job is None:
            continue
        (seq,), known = job, of_attempt(run, item.id, item.attempt)
        if known is None and len(failed(run, seq)) >= MOST_ATTEMPTS:
            continue
        check = merged(known, item)
        run(f"DELETE FROM resume_checks WHERE seq = ? AND attempt < ? AND NOT {_FAILED}", (seq, item.attempt))  # noqa: S608
        run("INSERT OR REPLACE INTO resume_checks VALUES (?, ?, ?, ?, ?, ?, ?, ?)", (seq, *check[1:]))
        if has_failed(check):
            warnings.append(check)
    return warnings


def has_failed(check: ResumeCheck) -> bool:
    return bool(check.steps or (check.saved and not check.has_read))


def merged(known: ResumeCheck | None, new: ResumeCheck) -> ResumeCheck:
    """Each field keeps the first value that was reported for it."""
    if known is None:
        return new
    return ResumeCheck._make(old or value or old for old, value in zip(known, new, strict=True))


def of_attempt(run: RunStatement, id: str, attempt: int) -> ResumeCheck | None:
    query = f"{_ROWS} WHERE seq = (SELECT seq FROM jobs WHERE id = ?) AND r.attempt = ?"  # noqa: S608 - a constant
    return next(iter(_checks(run(query, (id, attempt)))), None)


def failed(run: RunStatement, seq: int) -> list[ResumeCheck]:
    """The attempts of a job that did not resume, oldest first."""
    return _checks(run(f"{_ROWS} WHERE seq = ? AND {_FAILED} ORDER BY r.attempt", (seq,)))


def failed_members(run: RunStatement, after: int, before: int) -> list[int]:
    """The numbers of the jobs between these two that did not resume."""
    query = f"SELECT DISTINCT seq FROM resume_checks WHERE seq > ? AND seq < ? AND {_FAILED} ORDER BY seq"  # noqa: S608
    return [seq for (seq,) in run(query, (after, before))]


def _checks(rows: Iterable[Any]) -> list[ResumeCheck]:
    return [
        ResumeCheck._make((id, attempt, bool(has_read), *rest, None if got is None else bool(got)))
        for id, attempt, has_read, *rest, got in rows
    ]


def add_note(run: RunStatement, command: NoteResume) -> None:
    row = run("SELECT seq FROM jobs WHERE id = ? AND attempt = ?", (command.id, command.attempt)).fetchone()
    if row is not None:
        note = {"attempt": command.attempt, "arguments": command.arguments, "warnings": command.warnings}
        if command.details is not None:
            note["details"] = command.details
        job_notes.change(run, row[0], resumed=note)


def noted_warnings(note: job_notes.Resumed) -> list[JobWarning]:
    return note["details"] if "details" in note else stored_warnings.of_result(note["warnings"], completed=True)
