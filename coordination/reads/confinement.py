"""What the record of a job or an array says about the confinement of its attempts."""

from __future__ import annotations

import json

from coordination.job_warnings import CONFINED, UNCONFINED, JobWarning, about
from coordination.jobs.records import JobRecord, add_warnings
from coordination.queue.rows import RunStatement
from coordination.queue.tables.attempt_notes import Confinement

# The first attempt with a cause. The last parameter omits those that were confined (true), or were not (false).
_FIRST = (
    "SELECT id, n.attempt, facts FROM attempt_notes n CROSS JOIN jobs j ON j.seq = n.seq WHERE n.seq > ? AND n.seq < ? "
    "AND instr(facts, '\"because\":') AND (instr(facts, '\"unconfined_on\": []') > 0) IS NOT ? LIMIT 1"
)


def describe(run: RunStatement, record: JobRecord, note: Confinement) -> None:
    """`note` is that of the newest attempt, which must not hide an earlier one that has run untrusted code."""
    if "unconfined_on" in note:
        record["unconfined_on"] = note["unconfined_on"]
        if "because" in note:
            record["confined_because"] = note["because"]
    seq, newest = record["number"], record["attempt"]
    if newest > 1 and not (note.get("exposed_on") or note.get("unconfined_on")):
        for _, attempt, facts in run(_FIRST, (seq - 1, seq + 1, True)).fetchall():
            add_warnings(record, _warnings(attempt, json.loads(facts)))
    add_warnings(record, _warnings(newest, note))


def of_array(run: RunStatement, after: int, before: int) -> list[JobWarning]:
    """About the first member that was confined for another reason than its owner's role, and the first that was not."""
    if rows := run(_FIRST, (after, before, None)).fetchall():  # most arrays have none, and need only this scan
        rows += run(_FIRST, (after, before, json.loads(rows[0][2]).get("unconfined_on") == [])).fetchall()
    return [
        about(id, warning, job=id) for id, attempt, facts in rows for warning in _warnings(attempt, json.loads(facts))
    ]


def _warnings(attempt: int, note: Confinement) -> list[JobWarning]:
    because, nodes = note.get("because"), note.get("exposed_on") or note.get("unconfined_on")
    if not nodes:
        return [CONFINED(f"attempt {attempt} is confined, because {because}", attempt=attempt)] if because else []
    if "exposed_on" in note:
        why = f"although {because}; to confine such jobs: p2pctl cluster confinement on"
    elif because:
        why = f"where it cannot be confined, although {because}"
    else:
        why = "where jobs cannot be confined and an admin has allowed that"
    text = f"attempt {attempt} started unconfined on {', '.join(nodes)}, {why}"
    return [UNCONFINED(text, attempt=attempt, nodes=nodes)]
