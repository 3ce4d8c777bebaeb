"""Converts between the ids of jobs and their numbers (`seq`). An array's members have the numbers after its own."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from coordination.jobs.values.indexes import parse

_NUMBER = "SELECT seq FROM jobs WHERE id = ?1 UNION ALL SELECT seq FROM arrays WHERE id = ?1"
_LAST_ARRAY = "SELECT seq, id, size, indexes FROM arrays WHERE seq <= ? ORDER BY seq DESC LIMIT 1"


class JobNumbers:
    """Runs on the thread of its `QueueReader`."""

    def __init__(self, execute: Callable[[str, Any], Any]) -> None:
        self._execute = execute

    def of(self, id: str) -> int | None:
        """The number of a job or array, or None if it has no row."""
        rows = self._execute(_NUMBER, (id,)).fetchall()
        return int(rows[0][0]) if rows else None

    def id_of(self, number: int) -> str | None:
        """The id of the job, array or member with this number. A member need not have a row."""
        for (id,) in self._execute("SELECT id FROM jobs WHERE seq = ?", (number,)).fetchall():
            return str(id)
        for first, id, size, indexes in self._execute(_LAST_ARRAY, (number,)).fetchall():
            if number <= first + size:
                return str(id) if number == first else f"{id}.{parse(indexes).at(number - first - 1)}"
        return None
