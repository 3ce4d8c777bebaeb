"""Cancels jobs of the populator, so that it submits them again under another definition (`commands.Withdraw`).

The invariant: a job is replaced only if that loses no work and affects no other job, and it then counts neither as a
try nor as a failure. The state machine decides this when it applies the entry, because a claim may have come first.
A trigger needs nothing here, since only a completion uses it up.
"""

from __future__ import annotations

from typing import NamedTuple

from coordination import causes
from coordination.jobs.series import MARK, REPLACED
from coordination.jobs.values.services import UNLIMITED
from coordination.queue import specs
from coordination.queue.dependencies import has_dependents
from coordination.queue.rows import RunStatement

AT_ONCE = 500  # jobs in one entry
_UNFINISHED = (
    f"SELECT j.id, j.seq, j.kind, json_extract(CAST(j.spec AS TEXT), '$.{MARK}.definition') AS digest, "  # noqa: S608
    f"j.max_attempts = {UNLIMITED} "
    "FROM tracked_jobs t CROSS JOIN jobs j USING (seq) WHERE t.outcome = '' AND digest IS NOT NULL ORDER BY j.seq"
)
# Without an exit code, the last attempt was interrupted. It may still run on an absent node, or be saving its files.
_STARTS_FROM_NOTHING = (
    "SELECT 1 FROM jobs j WHERE seq = ? AND state IN ('waiting', 'pending') "
    "AND (attempt = 0 OR exit_code IS NOT NULL) AND checkpoint IS NULL "
    "AND NOT EXISTS (SELECT 1 FROM snapshots WHERE seq = j.seq) "
    "AND NOT EXISTS (SELECT 1 FROM saved_files WHERE seq = j.seq) "
    "AND NOT EXISTS (SELECT 1 FROM history WHERE seq = j.seq AND reason = ?)"
)


class PopulatedJob(NamedTuple):
    id: str
    seq: int
    kind: str
    definition: str  # see `SeriesMark.definition`
    is_service: bool


def unfinished_jobs(run: RunStatement) -> list[PopulatedJob]:
    """Those that the populator has submitted, oldest first."""
    return [PopulatedJob(*row) for row in run(_UNFINISHED, ())]


def may_replace(run: RunStatement, seq: int) -> bool:
    """For a job of the populator. One that a user has retried is there at that user's request."""
    return bool(run(_STARTS_FROM_NOTHING, (seq, causes.BY_HAND)).fetchall()) and not has_dependents(run, seq)


def note_replaced(run: RunStatement, id: str) -> None:
    """For a job that has just been cancelled, also by a roll-back. If it is the populator's, it returns its share of
    `total`, and its turn under `every_seconds`."""
    rows = run("SELECT seq, kind, spec FROM jobs WHERE id = ?", (id,)).fetchall()
    if not rows or (mark := specs.parsed(rows[0][2]).get(MARK)) is None or mark["by"] != "populator":
        return
    seq, kind, _ = rows[0]
    run("INSERT INTO totals VALUES (?, ?, 1) ON CONFLICT DO UPDATE SET n = n + 1", (kind, REPLACED))
    if "after" in mark:
        run("UPDATE series SET populated_ms = NULL WHERE key = ?", (mark["key"],))
    else:
        run("UPDATE series SET populated_ms = NULL WHERE kind = ? AND populated_ms IS NOT NULL", (kind,))
    # `keep` deletes it before the failed jobs, whose records explain the fault.
    run("UPDATE tracked_jobs SET place = 0 WHERE seq = ?", (seq,))
