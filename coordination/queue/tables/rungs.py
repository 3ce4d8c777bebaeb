"""The values of array members at the rungs of early stopping, and the decisions that followed from them.

A job has one row for each rung, whichever attempt reached it first, so repeated reports change nothing. A row with a
`reason` stops the job. That decision also holds for its later attempts. See `coordination.jobs.experiments.halving` for
the rule.

If the direction of the metric is only a guess, a job also has a row with 0 `reports`, whose value is the trend of its
curve. No job is stopped while the trends of its array rise (`coordination.jobs.experiments.direction`).
"""

from __future__ import annotations

from coordination.causes import STOPPED_EARLY_REASON
from coordination.jobs.experiments import direction, halving
from coordination.jobs.records import Rung
from coordination.queue import commands as c
from coordination.queue.arrays import Array, ArrayTable
from coordination.queue.rows import RunStatement

MOST_COMPARED = 1_000  # members, so that the work of an entry is bounded
_EARLIER = "SELECT value FROM rungs WHERE reports = ? AND seq > ? AND seq <= ? ORDER BY seq DESC LIMIT ?"
_VOTES = (
    "SELECT value, (SELECT max(reports) FROM rungs own WHERE own.seq = rungs.seq) FROM rungs "
    "WHERE reports = 0 AND seq > ? AND seq <= ? ORDER BY seq DESC LIMIT ?"
)
_COUNT_STOPPED = (
    "SELECT count(*) FROM jobs INDEXED BY jobs_by_state "
    "WHERE state = 'completed' AND seq > ? AND seq <= ? AND reason GLOB ?"
)


def reach(run: RunStatement, arrays: ArrayTable, command: c.ReachRungs) -> bool:
    """Records the new rungs up to the first that the job does not pass. Returns whether the job must stop."""
    job = run("SELECT seq FROM jobs WHERE id = ? AND attempt = ?", (command.id, command.attempt)).fetchone()
    if job is None or (array := arrays.of(seq := job[0])) is None:
        return False
    if stop_reason(run, seq) is not None:
        return True
    known = {rung["reports"] for rung in of_job(run, seq)}
    if command.trend is not None and any(rung.reports > max(known, default=0) for rung in command.values):
        run("INSERT OR REPLACE INTO rungs VALUES (?,0,?,NULL)", (seq, command.trend))
    for reports, value in command.values:
        if reports not in known:
            known.add(reports)
            reason = _judge(run, array, reports, value, command)
            run("INSERT INTO rungs VALUES (?,?,?,NULL)", (seq, reports, value))
            if reason is None or (
                command.is_guessed and direction.votes_for_rising(_votes(run, array.seq, array.size))
            ):
                continue
            run("UPDATE rungs SET reason = ? WHERE seq = ? AND reports = ?", (reason, seq, reports))
            return True
    return False


def _votes(run: RunStatement, array_seq: int, size: int) -> list[direction.TrendVote]:
    return [direction.TrendVote(*row) for row in run(_VOTES, (array_seq, array_seq + size, MOST_COMPARED))]


def warnings(run: RunStatement, array_seq: int, size: int, stop_early: str) -> list[str]:
    """For the record of an array: why none of its members is stopped."""
    rule = halving.parse(stop_early)
    votes = _votes(run, array_seq, size) if rule.is_guessed else []
    if not direction.votes_for_rising(votes):
        return rule.about_name()
    rising = sum(vote.trend > 0 for vote in votes)
    return [rule.stops_nothing(f"{rule.objective.metric} rises in {rising:,} of {len(votes):,} runs")]


def _judge(run: RunStatement, array: Array, reports: int, value: float | None, command: c.ReachRungs) -> str | None:
    """The reason to stop the job at this rung, if any. Voters compare this text, so do not reword it."""
    start = f"{STOPPED_EARLY_REASON} at report {reports} of {command.metric}"
    if value is None:
        return f"{start}: it was not a finite number"
    earlier = [score for (score,) in run(_EARLIER, (reports, array.seq, array.seq + array.size, MOST_COMPARED))]
    needed = halving.cutoff(value, earlier, factor=command.factor, highest=command.highest)
    if needed is None:
        return None
    digits = next(n for n in range(4, 18) if f"{value:.{n}g}" != f"{needed:.{n}g}")
    runs, best = len(earlier) + 1, "highest" if command.highest else "lowest"
    share = f"the {best} {halving.survivors(runs, command.factor)} of {runs} runs"
    return f"{start}: {value:.{digits}g} missed the cutoff {needed:.{digits}g} ({share})"


def stop_reason(run: RunStatement, seq: int) -> str | None:
    """Why the job must stop, or None if it has passed all its rungs."""
    row = run("SELECT reason FROM rungs WHERE seq = ? AND reason IS NOT NULL", (seq,)).fetchone()
    return None if row is None else str(row[0])


def forget_stop(run: RunStatement, seq: int) -> None:
    """Drops the decision to stop a completed job that runs again, which would stop it before it had any outputs."""
    run("DELETE FROM rungs WHERE seq = ? AND reason IS NOT NULL", (seq,))


def of_job(run: RunStatement, seq: int) -> list[Rung]:
    """The rungs that a job has reached, as its record shows them."""
    rows = run("SELECT reports, value, reason IS NULL FROM rungs WHERE seq = ? AND reports ORDER BY reports", (seq,))
    return [{"reports": reports, "value": value, "passed": bool(passed)} for reports, value, passed in rows]


def count_stopped(run: RunStatement, array_seq: int, size: int) -> int:
    """How many members of an array were stopped early. No other completed job has a reason."""
    return int(run(_COUNT_STOPPED, (array_seq, array_seq + size, f"{STOPPED_EARLY_REASON}*")).fetchone()[0])
