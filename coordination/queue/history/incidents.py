"""The table ``history_incidents``: alerts, pauses, cordons, lost nodes and times without a leader.

The leader reports all that is wrong now, and not what has changed. A report that is repeated or lost, or that comes
from a new leader, therefore neither duplicates an incident nor leaves one open.

The occurrences of one subject are merged beyond a limit, so flapping costs only its own detail. If there are still too
many incidents, the largest family loses its oldest.
"""

# ruff: noqa: S608 - the statements are built from constants

from __future__ import annotations

from collections.abc import Iterable
from itertools import pairwise
from typing import NamedTuple

from coordination.alert_catalogue import SEVERITIES
from coordination.queue.commands import Trouble
from coordination.queue.rows import RunStatement

MOST_OF_SUBJECT = 40
MOST = 2_000
_SUBJECT = "WHERE type = ? AND subject = ? AND node = ?"
_ENDED = "SELECT n, severity, cause, started_ms, ended_ms, lasted_ms, times FROM history_incidents"
_LARGEST_FAMILY = (
    "SELECT min(n) FROM history_incidents WHERE ended_ms IS NOT NULL GROUP BY family ORDER BY count(*) DESC, 1 LIMIT 1"
)
ONGOING = "SELECT type, subject, node, severity, cause, started_ms FROM history_incidents WHERE ended_ms IS NULL"


class _Ended(NamedTuple):
    n: int
    severity: str
    cause: str
    started_ms: int
    ended_ms: int
    lasted_ms: int
    times: int


def reconcile(run: RunStatement, troubles: Iterable[Trouble], now_ms: int) -> None:
    """Makes `troubles` the open incidents."""
    were = {trouble.key: trouble for trouble in map(Trouble._make, run(f"{ONGOING} ORDER BY n").fetchall())}
    are = {trouble.key: trouble for trouble in troubles}
    for key, trouble in are.items():
        if key not in were:
            _open(run, trouble, now_ms)
        elif (severity := _worse(were[key].severity, trouble.severity)) != were[key].severity:
            run(f"UPDATE history_incidents SET severity = ? {_SUBJECT} AND ended_ms IS NULL", (severity, *key))
    for key in were:
        if key not in are:
            _close(run, key, now_ms)


def add_past(run: RunStatement, trouble: Trouble, ended_ms: int) -> None:
    """Adds an incident that is over, unless it is known."""
    known = f"SELECT 1 FROM history_incidents {_SUBJECT} AND started_ms <= ?4 AND ?4 < ended_ms AND ?5 <= ended_ms"
    if not run(known, (*trouble.key, trouble.since_ms, ended_ms)).fetchall():
        _open(run, trouble, ended_ms)
        _close(run, trouble.key, ended_ms)


def _open(run: RunStatement, trouble: Trouble, now_ms: int) -> None:
    """An alert that recurs in its quiet period keeps its date, but the occurrences of a subject must not overlap."""
    previous = run(f"SELECT ended_ms FROM history_incidents {_SUBJECT} ORDER BY n DESC LIMIT 1", trouble.key).fetchall()
    is_recurrence = previous and trouble.since_ms < previous[0][0]
    started_ms = now_ms if is_recurrence else min(trouble.since_ms, now_ms)
    run(
        "INSERT INTO history_incidents (type, subject, node, family, severity, cause, started_ms) "
        "VALUES (?,?,?,?,?,?,?)",
        (*trouble.key, _family(trouble), trouble.severity, trouble.cause, started_ms),
    )
    if run("SELECT count(*) FROM history_incidents").fetchall()[0][0] > MOST:
        _drop_one(run)


def _family(trouble: Trouble) -> str:
    """An alert's subject follows a colon or its second word, as in ``kind_failing:KIND`` and ``gpu_memory_JOB``. The
    catalogue of alerts cannot decide this, because it differs between releases."""
    if trouble.type != "alert":
        return trouble.type
    return "alert " + "_".join(trouble.subject.partition(":")[0].split("_")[:2])


def _close(run: RunStatement, key: tuple[str, str, str], now_ms: int) -> None:
    run(
        "UPDATE history_incidents SET ended_ms = max(?4, started_ms), lasted_ms = max(?4 - started_ms, 0) "
        "WHERE type = ?1 AND subject = ?2 AND node = ?3 AND ended_ms IS NULL",
        (*key, now_ms),
    )
    ended = [_Ended(*row) for row in run(f"{_ENDED} {_SUBJECT} ORDER BY n", key).fetchall()]
    if len(ended) > MOST_OF_SUBJECT:
        _merge(run, *min(pairwise(ended), key=lambda pair: _length_for_age(pair[0], pair[1], now_ms)))


def _length_for_age(first: _Ended, second: _Ended, now_ms: int) -> float:
    return abs(second.ended_ms - first.started_ms) / (abs(now_ms - first.started_ms) + 1)


def _merge(run: RunStatement, first: _Ended, second: _Ended) -> None:
    """Keeps the cause of the one whose occurrences were longer."""
    cause = max(first, second, key=lambda incident: incident.lasted_ms / incident.times).cause
    period = (min(first.started_ms, second.started_ms), max(first.ended_ms, second.ended_ms))
    sums = (first.lasted_ms + second.lasted_ms, first.times + second.times)
    run("DELETE FROM history_incidents WHERE n = ?", (first.n,))
    run(
        "UPDATE history_incidents SET severity = ?, cause = ?, started_ms = ?, ended_ms = ?, lasted_ms = ?, times = ? "
        "WHERE n = ?",
        (_worse(first.severity, second.severity), cause, *period, *sums, second.n),
    )


def _drop_one(run: RunStatement) -> None:
    delete = f"DELETE FROM history_incidents WHERE n = ({_LARGEST_FAMILY}) RETURNING ended_ms"
    for (ended_ms,) in run(delete).fetchall():
        run("UPDATE history_start SET dropped_until_ms = max(dropped_until_ms, ?)", (ended_ms,))


def _worse(first: str, second: str) -> str:
    return max(first, second, key=lambda severity: SEVERITIES.index(severity) if severity in SEVERITIES else -1)
