"""The table ``history_moments``: single publications, dropped versions and applied definitions.

Each subject has its own limit, so a name with many versions cannot push out one with few. Beyond the limit, the moments
are thinned: a moment goes first if it is old and has close neighbours. The first and the newest ones always stay.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from coordination.queue.rows import RunStatement

PUBLICATION, DROP, DEFINITION = "publication", "drop", "definition"  # the types
MOST = {PUBLICATION: 120, DROP: 120, DEFINITION: 1_000}  # of one subject
NEWEST_KEPT = 20
THINNED_AT_ONCE = 20  # so that most publications need no thinning
_GROUP = "WHERE subject = ? AND type = ?"


def add(run: RunStatement, subject: int, type: str, at_ms: int, fields: Mapping[str, Any]) -> None:
    insert = "INSERT INTO history_moments (subject, type, at_ms, fields) VALUES (?,?,?,?)"
    run(insert, (subject, type, at_ms, json.dumps(fields, separators=(",", ":"))))
    _thin(run, subject, type, at_ms)


def move(run: RunStatement, subject: int, to: int, now_ms: int) -> None:
    run("UPDATE history_moments SET subject = ? WHERE subject = ?", (to, subject))
    for type in MOST:
        _thin(run, to, type, now_ms)


def _thin(run: RunStatement, subject: int, type: str, now_ms: int) -> None:
    """The next moment counts those that were deleted before it, in `omitted`."""
    group = (subject, type)
    while run(f"SELECT count(*) FROM history_moments {_GROUP}", group).fetchall()[0][0] > MOST[type]:  # noqa: S608
        rows = run(f"SELECT n, at_ms, omitted FROM history_moments {_GROUP} ORDER BY n", group).fetchall()  # noqa: S608
        for place in _least_missed([at_ms for _, at_ms, _ in rows], now_ms):
            (n, _, omitted), (following, _, _) = rows[place : place + 2]
            run("DELETE FROM history_moments WHERE n = ?", (n,))
            run("UPDATE history_moments SET omitted = omitted + ? WHERE n = ?", (omitted + 1, following))


def _least_missed(times: list[int], now_ms: int) -> list[int]:
    """The places whose deletion leaves the smallest gaps for their age. No two are neighbours."""

    def gap_for_age(place: int) -> float:
        return abs(times[place + 1] - times[place - 1]) / (abs(now_ms - times[place]) + 1)

    chosen: set[int] = set()
    for place in sorted(range(1, len(times) - NEWEST_KEPT), key=gap_for_age):
        if len(chosen) < THINNED_AT_ONCE and not chosen & {place - 1, place + 1}:
            chosen.add(place)
    return sorted(chosen)
