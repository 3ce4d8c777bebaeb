"""How the newest attempt of a job with `resume_with` was started. The note is kept in the job's spec."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from coordination import job_warnings
from coordination.jobs.records import JobRecord
from coordination.queue import commands as c
from coordination.queue import specs

KEY: Final = "resumed"


def add(run: Callable[..., Any], command: c.NoteResume) -> None:
    row = run("SELECT seq, spec FROM jobs WHERE id = ? AND attempt = ?", (command.id, command.attempt)).fetchone()
    if row is not None:
        note = {"attempt": command.attempt, "arguments": command.arguments, "warnings": command.warnings}
        run("UPDATE jobs SET spec = ? WHERE seq = ?", (specs.changed(row[1], {KEY: note}), row[0]))


def show(record: JobRecord, spec: specs.StoredSpec) -> JobRecord:
    """Adds the note to the job's record, unless a later attempt has been claimed. Returns the record."""
    note = spec.get(KEY)
    if note is not None and note["attempt"] == record["attempt"]:
        record["resumed_with"] = note["arguments"]
        noted = job_warnings.split(note["warnings"], completed=True).warnings
        record["warnings"] += [one for one in noted if one not in (record["error"] or "")]
    return record
