"""Deletes the files of finished jobs from the queue, and records when and why (`commands.DeleteFiles`).

Only the queue's references are deleted here. The nodes delete a tree once nothing else needs it.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from typing import Any, NamedTuple

from coordination.jobs.records import FilesDeleted
from coordination.queue import commands as c
from coordination.queue.arrays import ArrayTable
from coordination.queue.gates import awaited_by
from coordination.queue.tables.tree_refs import INPUTS, LOGS, ROLES_OF_JOB_TABLES, SNAPSHOT, recorded_by_jobs

UNKNOWN, UNFINISHED, PINNED = "unknown", "unfinished", "pinned"

_FIND = "SELECT seq, finished_ms FROM jobs WHERE id = ?1 UNION ALL SELECT seq, finished_ms FROM arrays WHERE id = ?1"
# A repetition keeps the first time and reason.
_NOTE = (
    "INSERT INTO deleted_files VALUES (?,?,?,?,?) "
    "ON CONFLICT (seq) DO UPDATE SET logs = max(logs, excluded.logs), inputs = max(inputs, excluded.inputs)"
)
_RELEASE = (
    "DELETE FROM needed_files WHERE seq = ?1 AND root IN (SELECT value FROM json_each(?2)) AND 'completed' IN "
    "(SELECT state FROM jobs WHERE seq = ?1 UNION ALL SELECT state FROM arrays WHERE seq = ?1)"
)


class Deleted(NamedTuple):
    """The result of a `DeleteFiles`."""

    ids: list[str]
    skipped: dict[str, str]  # id -> UNKNOWN, UNFINISHED or PINNED
    roots: list[str]  # the trees that these jobs have given up; something else may still need them


def delete(run: Callable[..., Any], arrays: ArrayTable, command: c.DeleteFiles, now_ms: int) -> Deleted:
    """Applies the command. `run` executes a statement."""
    arrays.flush()  # an array may have finished earlier in this batch
    ids, skipped, roots = [], {}, set[str]()
    for id in command.ids:
        seq, finished_ms = run(_FIND, (id,)).fetchone() or (None, None)
        if seq is None or finished_ms is None:
            skipped[id] = UNKNOWN if seq is None else UNFINISHED
        elif not command.force and _is_pinned(run, _with_array(arrays, seq)):
            skipped[id] = PINNED
        else:
            ids.append(id)
            inputs = command.inputs and bool(run("SELECT 1 FROM needed_files WHERE seq = ?", (seq,)).fetchall())
            roots |= _forget(run, seq, command)
            run(_NOTE, (seq, now_ms, command.reason, int(command.logs), int(inputs)))
    for consumer in command.consumers:
        run(_RELEASE, (consumer, json.dumps(sorted(roots))))
    return Deleted(ids, skipped, sorted(roots))


def _with_array(arrays: ArrayTable, seq: int) -> tuple[int, int]:
    """The number of a job and that of its array, or its own number twice."""
    array = arrays.of(seq)
    return seq, seq if array is None else array.seq


def _is_pinned(run: Callable[..., Any], seqs: tuple[int, int]) -> bool:
    """A job whose files another job awaits counts as pinned."""
    pin = run("SELECT 1 FROM kept_jobs WHERE seq IN (?, ?) AND pinned", seqs).fetchone()
    return pin is not None or awaited_by(run, seqs) is not None


def _forget(run: Callable[..., Any], seq: int, command: c.DeleteFiles) -> set[str]:
    spared = {role for role, is_deleted in ((LOGS, command.logs), (INPUTS, command.inputs)) if not is_deleted}
    tables = {table: role for table, role in ROLES_OF_JOB_TABLES.items() if role not in spared}
    roots = {root for (root,) in run(recorded_by_jobs(*tables.values()), (f"[{seq}]",))}
    # A retry must not resume from a checkpoint.json whose files are gone.
    if run(recorded_by_jobs(SNAPSHOT), (f"[{seq}]",)).fetchall():
        run("UPDATE jobs SET checkpoint = NULL WHERE seq = ?", (seq,))
    for table in (*tables, "snapshots", "attempt_snapshots"):
        run(f"DELETE FROM {table} WHERE seq = ?", (seq,))  # noqa: S608 - a constant
    return roots


def lacks_inputs(run: Callable[..., Any], arrays: ArrayTable, seq: int) -> bool:
    """Whether the working directory and inputs of job number `seq` were deleted, so that it cannot run again."""
    query = "SELECT 1 FROM deleted_files WHERE seq IN (?, ?) AND inputs"
    return run(query, _with_array(arrays, seq)).fetchone() is not None


def reset(run: Callable[..., Any], arrays: ArrayTable, seq: int) -> None:
    """Job number `seq` runs again and will have new files."""
    run("DELETE FROM deleted_files WHERE seq IN (?, ?)", _with_array(arrays, seq))


def field_of(run: Callable[..., Any], seq: int) -> FilesDeleted | None:
    """The field ``files_deleted`` of a job's or an array's record. None if nothing was deleted."""
    row = run("SELECT at_ms, reason, logs, inputs FROM deleted_files WHERE seq = ?", (seq,)).fetchone()
    return (
        None if row is None else {"at": row[0] / 1000, "reason": row[1], "logs": bool(row[2]), "inputs": bool(row[3])}
    )


def describe(files_deleted: FilesDeleted) -> str:
    """``deleted on 2026-01-31 at 12:00 UTC: requested by ada``."""
    when = time.strftime("%Y-%m-%d at %H:%M UTC", time.gmtime(files_deleted["at"]))
    return f"deleted on {when}: {files_deleted['reason']}"
