"""The earlier attempts of a job that ended with the program's own error, for its next claim. Changes no table.

The next attempt must continue their files (`p2p.snapshots.earlier_work`).
"""

from __future__ import annotations

from typing import NamedTuple

from coordination import causes
from coordination.jobs import error_text
from coordination.queue.rows import RunStatement
from coordination.queue.tables import warnings as warning_table

# Any other cause is an interruption, or a failure that the node has brought about.
_ERRORS = frozenset({
    "exit", "not_resumed", "cuda_oom", "memory_limit", "out_of_memory", "no_sign_of_life", causes.HUNG,
    causes.DISK_QUOTA, causes.AFTER_PAUSE,
})  # fmt: skip


class FailedAttempt(NamedTuple):
    """The queue keeps only the `error` of the job's last attempt, so that of any other is empty."""

    attempt: int
    error: str = ""
    is_retried_by_hand: bool = False


def before(run: RunStatement, seq: int, attempt: int) -> tuple[FailedAttempt, ...]:
    """The failed attempts before this one, as far as the job's history goes back."""
    rows = run("SELECT attempt, reason FROM history WHERE seq = ? AND reason IS NOT NULL ORDER BY n", (seq,)).fetchall()
    by_hand = max((number for number, reason in rows if reason == causes.BY_HAND), default=0)
    failed = sorted({number for number, reason in rows if _is_error(reason)})
    return tuple(
        FailedAttempt(number, _last_error(run, seq) if number == attempt - 1 else "", number <= by_hand)
        for number in failed
    )


def _is_error(reason: str) -> bool:
    """A user may give any reason for a release."""
    key = causes.key_of(reason.removesuffix(f" {causes.FINAL}"))
    return key in _ERRORS and not reason.startswith(causes.RELEASED)


def _last_error(run: RunStatement, seq: int) -> str:
    ((error,),) = run("SELECT error FROM jobs WHERE seq = ?", (seq,)).fetchall()
    return error_text.split(error or "", warning_table.of_job(run, seq, error, completed=False)).failure or ""
