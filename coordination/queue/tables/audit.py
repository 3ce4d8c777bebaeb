"""The table ``audit``: who made which write. `p2p.loops.audit_log` delivers its records.

Submissions are limited separately from other writes, so that a large sweep does not displace the rest.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from coordination.queue import commands as c

KEPT = 50_000  # submissions, and as many other writes
SUBMIT = "POST /jobs"
_FIELDS = ", ".join(c.AuditRecord._fields)
_INSERT = (
    f"INSERT OR IGNORE INTO audit (is_submit, n, {_FIELDS}) "  # noqa: S608 - constants
    f"SELECT ?1, coalesce(max(n), 0) + 1{', ?' * len(c.AuditRecord._fields)} FROM audit WHERE is_submit = ?1"
)
_TRIM = "DELETE FROM audit WHERE is_submit = ?1 AND n <= (SELECT max(n) FROM audit WHERE is_submit = ?1) - ?2"
_NEWEST = (
    f"SELECT seq, {_FIELDS} FROM audit WHERE seq < :before AND at_ms >= :since_ms AND (:user IS NULL OR user = :user) "  # noqa: S608
    "AND (instr(action, :text) OR instr(target, :text)) ORDER BY seq DESC LIMIT :limit"
)


def add(run: Callable[..., Any], command: c.Audit) -> None:
    """Appends the records that are not stored yet, and deletes the oldest. `run` executes a statement."""
    for record in command.records:
        run(_INSERT, (record.action == SUBMIT, *record))
    for is_submit in sorted({record.action == SUBMIT for record in command.records}):
        run(_TRIM, (is_submit, KEPT))


def newest(
    run: Callable[..., Any], *, user: str | None, text: str, since_ms: int, before: int, limit: int
) -> list[tuple[int, c.AuditRecord]]:
    """The newest matching records with a number below `before`, each with its number."""
    values = {"user": user, "text": text, "since_ms": since_ms, "before": before, "limit": limit}
    return [(seq, c.AuditRecord(*fields)) for seq, *fields in run(_NEWEST, values)]
