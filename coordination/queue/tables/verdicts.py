"""The table ``verdicts``: what became of the outputs of the last recurring jobs of one kind that publish one name.

A row outlasts the jobs and versions that `keep` deletes. It exists only while one of those jobs has added nothing new,
so healthy work writes nothing here. `coordination.leader.monitoring.stagnation` decides what deserves an alert.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, NamedTuple

from coordination.queue.rows import RunStatement

NEW, EQUAL, REJECTED = "n", "=", "-"  # the verdicts. They are stored, so they never change.
MOST_JOBS = 20  # in a row
MOST_ROWS = 2_000  # each job may publish a name of its own
_ROW = "WHERE kind = ? AND name = ?"
_EARLIER_ROOTS = (
    "SELECT root FROM files WHERE name = ?1 AND version IN ("
    "(SELECT max(version) FROM files WHERE name = ?1 AND version < ?2), "
    "(SELECT max(version) FROM lineage WHERE series = ?3 AND name = ?1 AND version < ?2))"
)


class Verdicts(NamedTuple):
    kind: str
    name: str
    recent: str  # one verdict for each job, the newest last
    job: str  # the newest that added nothing
    gate: Any  # its `publish_if`
    reached: Mapping[str, list[float]]  # the range of each of the gate's numbers since the last new version


def of_version(run: RunStatement, name: str, version: int, series: str) -> str:
    """For a version that has just been made. Several series may take turns at one name, so it is compared with the
    previous version of its own series too."""
    ((root,),) = run("SELECT root FROM files WHERE name = ? AND version = ?", (name, version)).fetchall()
    return EQUAL if (root,) in run(_EARLIER_ROOTS, (name, version, series)).fetchall() else NEW


def note_new(run: RunStatement, kind: str, name: str) -> None:
    update = f"UPDATE verdicts SET recent = substr(recent || ?, ?), reached = '{{}}' {_ROW} RETURNING recent"  # noqa: S608
    for (recent,) in run(update, (NEW, -MOST_JOBS, kind, name)).fetchall():
        if not recent.strip(NEW):
            run(f"DELETE FROM verdicts {_ROW}", (kind, name))  # noqa: S608 - a constant


def note_nothing_new(
    run: RunStatement, kind: str, name: str, verdict: str, job: str, gate: Any, numbers: Mapping[str, float]
) -> None:
    """`numbers` are those that the gate has judged."""
    rows = run(f"DELETE FROM verdicts {_ROW} RETURNING recent, reached", (kind, name)).fetchall()  # noqa: S608
    recent, earlier = (rows[0][0], json.loads(rows[0][1])) if rows else ("", {})
    values = {number: [*earlier.get(number, ()), value] for number, value in numbers.items()}
    reached = {number: [min(seen), max(seen)] for number, seen in values.items()}
    row = (kind, name, (recent + verdict)[-MOST_JOBS:], job, json.dumps(gate), json.dumps(reached))
    run("INSERT INTO verdicts (kind, name, recent, job, gate, reached) VALUES (?,?,?,?,?,?)", row)
    if not rows:
        run("DELETE FROM verdicts WHERE n <= (SELECT n FROM verdicts ORDER BY n DESC LIMIT 1 OFFSET ?)", (MOST_ROWS,))


def forget(run: RunStatement, kind: str) -> None:
    run("DELETE FROM verdicts WHERE kind = ?", (kind,))


def stored(run: RunStatement) -> list[Verdicts]:
    rows = run("SELECT kind, name, recent, job, gate, reached FROM verdicts ORDER BY kind, name", ()).fetchall()
    return [
        Verdicts(kind, name, recent, job, json.loads(gate), json.loads(reached))
        for kind, name, recent, job, gate, reached in rows
    ]
