"""The table ``history_steps``: the `Totals` of each subject over time.

An amount is in exactly one row. It enters a step of the first tier. When a subject has too many steps in a tier, the
oldest is added to the wider step that contains it. A subject therefore has the width of a tier for at least `span_ms`.
"""

from __future__ import annotations

from typing import NamedTuple

from coordination.queue.history.totals import Totals
from coordination.queue.rows import RunStatement

MINUTE, HOUR, DAY = 60_000, 3_600_000, 86_400_000


class Tier(NamedTuple):
    width_ms: int  # a multiple of the previous tier's
    span_ms: int

    @property
    def most_steps(self) -> int:
        """A period that starts within a step touches one more."""
        return self.span_ms // self.width_ms + 1


TIERS = (
    Tier(MINUTE, 3 * HOUR),
    Tier(10 * MINUTE, 30 * HOUR),
    Tier(HOUR, 8 * DAY),
    Tier(6 * HOUR, 32 * DAY),
    Tier(2 * DAY, 366 * DAY),
)
_STEP = "WHERE subject = ? AND tier = ? AND at_ms = ?"
_SURPLUS = "SELECT at_ms, body FROM history_steps WHERE subject = ? AND tier = ? ORDER BY at_ms DESC LIMIT 1 OFFSET ?"


def add(run: RunStatement, subject: int, at_ms: int, totals: Totals, tier: int = 0) -> None:
    step = (subject, tier, at_ms - at_ms % TIERS[tier].width_ms)
    if stored := run(f"SELECT body FROM history_steps {_STEP}", step).fetchall():  # noqa: S608 - a constant
        body = Totals.unpacked(stored[0][0]).plus(totals).packed()
        run(f"UPDATE history_steps SET body = ? {_STEP}", (body, *step))  # noqa: S608 - a constant
        return
    run("INSERT INTO history_steps VALUES (?,?,?,?)", (*step, totals.packed()))
    for oldest_ms, body in run(_SURPLUS, (subject, tier, TIERS[tier].most_steps)).fetchall():
        run(f"DELETE FROM history_steps {_STEP}", (subject, tier, oldest_ms))  # noqa: S608 - a constant
        if tier + 1 < len(TIERS):
            add(run, subject, oldest_ms, Totals.unpacked(body), tier + 1)


def move(run: RunStatement, subject: int, to: int) -> None:
    """Adds all steps of a subject to those of another."""
    query = "SELECT tier, at_ms, body FROM history_steps WHERE subject = ? ORDER BY tier DESC, at_ms"
    for tier, at_ms, body in run(query, (subject,)).fetchall():
        add(run, to, at_ms, Totals.unpacked(body), tier)
    run("DELETE FROM history_steps WHERE subject = ?", (subject,))
