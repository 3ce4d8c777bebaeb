"""The rules by which the queue applies the journal entries of earlier releases.

The effect of an entry never changes, because a journal is replayed after a crash, and every voter must end with the
same rows. Switching today's flags on for an old entry would give other rows. An entry that lacks a flag therefore gets
the old rule from here, unless that rule is only a single branch in the state machine.
"""

from __future__ import annotations

import json
from dataclasses import replace

from coordination.queue import commands as c
from coordination.queue.rows import RunStatement
from coordination.queue.tables import snapshots
from coordination.queue.tables.files import KEPT, Outputs, Saved
from coordination.queue.tables.snapshots import Recorded, Snapshot, SnapshotTable

# Up to 0.6.0, a `MarkJobs` started or withdrew a day of warning, after which unfetched results were deleted for space.
WARNING_MARKS = {"warn": "warned_ms = :now", "unwarn": "warned_ms = NULL"}


def upgraded_finish(command: c.Finish) -> c.Finish:
    """Drops what a newer worker had reported, and the voters did not read: project trees before 0.4.0, and file times
    before 0.6.0."""
    if command.projects and command.times:
        return command

    def as_read(outputs: bytes) -> bytes:
        project = Outputs.project_in(outputs) if command.projects else None
        return Outputs.unpacked(outputs).packed(project)

    items = (item if item.outputs is None else item._replace(outputs=as_read(item.outputs)) for item in command.items)
    return replace(command, items=tuple(items))


def add_checkpoint(run: RunStatement, seq: int, attempt: int, packed: bytes, now_ms: int) -> None:
    """Release 0.2.0 had no snapshots, and recorded the tree of $P2P_CHECKPOINT_DIR in the table ``saved_files``. The
    job resumes from those rows until its first snapshot replaces them."""
    fields = json.loads(packed)
    saved = Saved(fields["name"], *Outputs.of(fields))
    newest = run("SELECT n, root FROM saved_files WHERE seq = ? ORDER BY n DESC LIMIT 1", (seq,)).fetchone()
    if newest is not None and newest[1] == saved.root:
        return
    n = newest[0] + 1 if newest is not None else 1
    run("INSERT INTO saved_files VALUES (?,?,?,?,?,?,?,?)", (seq, n, attempt, *saved, now_ms))
    run("DELETE FROM saved_files WHERE seq = ? AND n <= ?", (seq, n - KEPT))


def add_unranked_snapshot(run: RunStatement, seq: int, item: c.JobSnapshot, command: c.KeepSnapshots) -> set[str]:
    """Before 0.5.0, a job kept its two newest snapshots. Returns the trees of those that this one displaces."""
    _, attempt, at_ms, members = item
    new = {rank: Snapshot.unpacked(body) for rank, body in enumerate(members) if body is not None}
    newest = snapshots.recorded(run, seq)[:1]
    if not new or (newest and (newest[0].attempt, _compared(newest[0].members)) == (attempt, _compared(new))):
        return set()
    table = SnapshotTable(run)
    n = table.insert(seq, item)
    run("DELETE FROM saved_files WHERE seq = ?", (seq,))  # the snapshot contains what they were restored to
    displaced = table.drop_up_to(seq, n - KEPT)
    if command.by_attempt:
        ended = [snapshot for snapshot in newest if snapshot.attempt != attempt]
        for snapshot in (*ended, Recorded(attempt, at_ms, new)):
            snapshots.note_last_of_attempt(run, seq, snapshot.attempt, snapshot.at_ms, snapshot.as_json())
        displaced |= snapshots.trim_attempts(run, seq)
    return displaced


def _compared(members: dict[int, Snapshot]) -> dict[int, Snapshot]:
    """Without the fields that those voters ignored when they looked for a repeated snapshot."""
    return {
        rank: member._replace(
            saved_after_ms=0,
            is_only_model=False,
            has_project=False,
            doubt="",
            is_overdue=False,
            has_state=True,
            is_mixed=False,
        )
        for rank, member in snapshots.compared(members).items()
    }
