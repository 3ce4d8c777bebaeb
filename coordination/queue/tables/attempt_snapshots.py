"""The last snapshot of each attempt, which stays fetchable after later attempts have replaced it.

A program that does not resume overwrites its restored files, so an earlier attempt may have the only copy of the best
model. These snapshots are never restored, and so their `whole` trees are not kept. A dropped snapshot leaves its
reason, which `fetch` reports.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any

from coordination.jobs.records import DroppedSnapshot, JobSnapshot

LATEST, LONGEST = 2, 2  # kept per job: the latest attempts, and of the others those that ran longest
MAX_DROPPED = 100  # reasons per job
OVER_LIMIT = f"a job keeps only those of its {LATEST} latest attempts, and of the {LONGEST} others that ran longest"
LOST = "no node had it any more"
# The trees `t` that the job `j` needs. Those of its newest attempt are in its newest snapshot or its result.
EARLIER_TREES = "attempt_trees t JOIN jobs j ON j.seq = t.seq AND t.attempt < j.attempt"

_STARTED = (
    "SELECT coalesce(min(at_ms) FILTER (WHERE state = 'running'), min(at_ms) FILTER (WHERE state = 'claimed')) "
    "FROM history WHERE seq = ? AND attempt = ?"
)
_NOTE = (
    "INSERT INTO attempt_snapshots VALUES (?,?,?,?,?,NULL) ON CONFLICT (seq, attempt) "
    "DO UPDATE SET at_ms = excluded.at_ms, body = excluded.body WHERE dropped IS NULL RETURNING 1"
)


def note(run: Callable[..., Any], seq: int, attempt: int, at_ms: int, snapshot: Mapping[str, Any]) -> None:
    """Records the last snapshot so far of an attempt of job number `seq`. `snapshot` is a `Recorded.as_json`."""
    started_ms = run(_STARTED, (seq, attempt)).fetchall()[0][0] or at_ms
    if not run(_NOTE, (seq, attempt, started_ms, at_ms, json.dumps(snapshot, separators=(",", ":")))).fetchall():
        return
    _take_trees(run, seq, attempt)
    for member in snapshot["members"]:
        for tree in filter(None, (member["outputs"], member["checkpoints"])):
            run("INSERT OR IGNORE INTO attempt_trees VALUES (?,?,?,?)", (seq, attempt, tree["root"], tree["size"]))


def trim(run: Callable[..., Any], seq: int) -> set[str]:
    """Drops a job's snapshots beyond the limit, and returns their trees. If a program resumes, its latest attempt got
    furthest. If it starts again each time, its longest attempt did."""
    query = "SELECT at_ms - started_ms, attempt FROM attempt_snapshots WHERE seq = ? AND dropped IS NULL ORDER BY 2"
    shortest_first = sorted(run(query, (seq,)).fetchall()[:-LATEST])
    return {root for _, attempt in shortest_first[:-LONGEST] for root in drop(run, seq, attempt, OVER_LIMIT)}


def drop(run: Callable[..., Any], seq: int, attempt: int, reason: str) -> set[str]:
    """Drops the snapshot of an attempt, and returns its trees."""
    run(
        "UPDATE attempt_snapshots SET dropped = ?, body = NULL WHERE seq = ? AND attempt = ? AND dropped IS NULL",
        (reason, seq, attempt),
    )
    run(
        "DELETE FROM attempt_snapshots WHERE seq = ?1 AND attempt IN (SELECT attempt FROM attempt_snapshots "
        "WHERE seq = ?1 AND dropped IS NOT NULL ORDER BY attempt DESC LIMIT -1 OFFSET ?2)",
        (seq, MAX_DROPPED),
    )
    return _take_trees(run, seq, attempt)


def forget_lost(run: Callable[..., Any], seq: int, root: str) -> None:
    for (attempt,) in run("SELECT attempt FROM attempt_trees WHERE seq = ? AND root = ?", (seq, root)).fetchall():
        drop(run, seq, attempt, LOST)


def forget_completed(run: Callable[..., Any], seq: int) -> None:
    """A completed job runs again. The snapshot of the attempt that completed it has not been kept."""
    for table in ("attempt_snapshots", "attempt_trees"):
        run(f"DELETE FROM {table} WHERE seq = ?1 AND attempt = (SELECT attempt FROM jobs WHERE seq = ?1)", (seq,))  # noqa: S608


def _take_trees(run: Callable[..., Any], seq: int, attempt: int) -> set[str]:
    rows = run("DELETE FROM attempt_trees WHERE seq = ? AND attempt = ? RETURNING root", (seq, attempt))
    return {root for (root,) in rows}


def best_kept(run: Callable[..., Any], seq: int, attempt: int) -> int:
    """This attempt, or if its snapshot was dropped, the earlier attempt of the job that ran longest and has one.
    Returns 0 if there is none."""
    query = "SELECT 1 FROM attempt_snapshots WHERE seq = ? AND attempt = ? AND dropped IS NOT NULL"
    if not run(query, (seq, attempt)).fetchall():
        return attempt
    query = (
        "SELECT s.attempt FROM attempt_snapshots s JOIN jobs j ON j.seq = s.seq AND s.attempt < j.attempt "
        "WHERE s.seq = ? AND s.dropped IS NULL ORDER BY s.at_ms - s.started_ms DESC, s.attempt LIMIT 1"
    )
    rows = run(query, (seq,)).fetchall()
    return int(rows[0][0]) if rows else 0


def earlier(run: Callable[..., Any], seq: int, attempt: int) -> tuple[list[JobSnapshot], list[DroppedSnapshot]]:
    """The last snapshots of the attempts before `attempt`: those that are kept, and those that were dropped."""
    query = "SELECT attempt, body, dropped FROM attempt_snapshots WHERE seq = ? AND attempt < ? ORDER BY attempt DESC"
    rows = run(query, (seq, attempt)).fetchall() if attempt > 1 else []
    kept = [json.loads(body) for _, body, dropped in rows if dropped is None]
    return kept, [{"attempt": number, "reason": dropped} for number, _, dropped in rows if dropped]
