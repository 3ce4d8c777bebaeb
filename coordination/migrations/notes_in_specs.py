"""Release 0.6.0 and earlier ones keep the notes about a job (`coordination.queue.tables.job_notes`) in its spec.

A voter of 0.6.0 may be sent a copy of this queue, so the notes stay there until all voters are upgraded. The entry that
starts the present rules for versions then moves them to their table. It is a single entry, so that no reader sees a
queue that is half converted. The pause stops no running job.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from coordination.jobs.series import MARK
from coordination.queue import specs
from coordination.queue.arrays import Array, ArrayTable
from coordination.queue.rows import RunStatement

ARE_MOVED = "EXISTS (SELECT 1 FROM meta WHERE key = 'job_notes')"
# An SQL expression for the job with the alias ``j``: JSON whose keys include its notes, before and after the move.
# It does not serve for the note `uses`, which is nested in a spec.
NOTES_OR_SPEC = "coalesce((SELECT body FROM job_notes WHERE seq = j.seq), CAST(j.spec AS TEXT))"

_KEYS = (
    "published", "was_stale", "started_under", "spoiled_by", "uncounted", "checkpointed", "resumed", "passed_over",
    "fallback", "restarted_at", "waited_until", "untrusted_attempts", "untrusted_component",
)  # fmt: skip
_IN_MARK = "uses"  # this note is a key of the job's `SeriesMark`
_MAY_HAVE_NOTES = " OR ".join(f"""instr(spec, '"{key}":')""" for key in (*_KEYS, _IN_MARK))


def are_moved(run: RunStatement) -> bool:
    return bool(run(f"SELECT {ARE_MOVED}", ()).fetchall()[0][0])


def of(run: RunStatement, seq: int) -> dict[str, Any]:
    """The notes of a job or an array."""
    for (spec,) in run("SELECT spec FROM jobs WHERE seq = ?", (seq,)).fetchall():
        return _notes_in(spec)
    for (template,) in run("SELECT template FROM arrays WHERE seq = ?", (seq,)).fetchall():
        return _notes_in(specs.job_of_template(template).spec)
    return {}


def change(run: RunStatement, seq: int, changes: Mapping[str, Any]) -> None:
    ((spec,),) = run("SELECT spec FROM jobs WHERE seq = ?", (seq,)).fetchall()
    run("UPDATE jobs SET spec = ? WHERE seq = ?", (_changed(spec, changes), seq))


def change_array(arrays: ArrayTable, array: Array, changes: Mapping[str, Any]) -> None:
    arrays.set_spec(array, _changed(arrays.template(array).spec, changes))


def without_notes(spec: bytes) -> bytes:
    notes = _notes_in(spec)
    return _changed(spec, dict.fromkeys(notes)) if notes else spec


def move(run: RunStatement, arrays: ArrayTable) -> None:
    """Moves the notes of all jobs and arrays to their table."""
    for seq, spec in run(f"SELECT seq, spec FROM jobs WHERE {_MAY_HAVE_NOTES}", ()).fetchall():  # noqa: S608
        if notes := _notes_in(spec):
            run("INSERT INTO job_notes VALUES (?, ?)", (seq, json.dumps(notes)))
            run("UPDATE jobs SET spec = ? WHERE seq = ?", (without_notes(spec), seq))
    for (seq,) in run("""SELECT seq FROM arrays WHERE instr(template, '"untrusted_component":')""", ()).fetchall():
        if notes := of(run, seq):
            run("INSERT INTO job_notes VALUES (?, ?)", (seq, json.dumps(notes)))
            change_array(arrays, arrays.at(seq), dict.fromkeys(notes))
    run("INSERT INTO meta VALUES ('job_notes', 1)", ())


def _notes_in(stored: bytes) -> dict[str, Any]:
    spec = json.loads(stored)
    notes = {key: spec[key] for key in _KEYS if key in spec}
    if _IN_MARK in spec.get(MARK, ()):
        notes[_IN_MARK] = spec[MARK][_IN_MARK]
    return notes


def _changed(stored: bytes, changes: Mapping[str, Any]) -> bytes:
    in_spec = dict(changes)
    if _IN_MARK in changes:
        mark = json.loads(stored)[MARK] | {_IN_MARK: in_spec.pop(_IN_MARK)}
        in_spec[MARK] = {key: value for key, value in mark.items() if value is not None}
    return specs.changed(stored, in_spec)
