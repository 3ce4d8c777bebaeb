"""The owners of jobs and arrays. The owner is the `user` of the spec.

Only finished jobs outside arrays have an index by owner. For the others, a filter costs about a microsecond per job.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from coordination.queue.specs import of_template

USER = "json_extract(CAST(spec AS TEXT), '$.user')"  # of a row of ``jobs``
_COLUMNS = {"state": "state", "kind": "kind", "grp": "grp", "worker": "worker", "user": USER}
_OF_JOB = f"SELECT {USER} FROM jobs WHERE id = ?"  # noqa: S608 - a constant
SCAN_LIMIT = 20_000  # jobs examined per query

IS_SINGLE = "instr(id, '.') = 0"  # a row of ``jobs`` is not a member of an array
_AS_STORED = re.compile(r"[!#-\[\]-~]+")  # characters that JSON never escapes

Execute = Callable[[str, Any], Any]


def indexed_field(path: str) -> str:
    """A field of a job's spec, in the words of the indexes ``singles_*``."""
    return f"iif(json_error_position(CAST(spec AS TEXT)), NULL, CAST(spec AS TEXT) ->> '$.{path}')"


def unescaped_parts(text: str) -> list[str]:
    """The parts of a text that a stored spec contains literally if it has this text."""
    return _AS_STORED.findall(text)


def needle_for(text: str) -> bytes:
    """Bytes that every spec and template with this text contains, so that the others need not be parsed."""
    return max(unescaped_parts(text), key=len, default='"').encode()


def condition(filters: Mapping[str, str]) -> str:
    """The SQL condition on ``jobs`` for the filters other than `state`, with parameters of the same names."""
    return " AND ".join(f"{_COLUMNS[name]} IS :{name}" for name in filters if name != "state") or "1"


def owners(execute: Execute, ids: Iterable[str]) -> dict[str, str | None]:
    """See `QueueReader.owners`."""
    found: dict[str, str | None] = {}
    for id in ids:
        if rows := execute(_OF_JOB, (id,)).fetchall():
            found[id] = rows[0][0]
        elif rows := execute("SELECT template FROM arrays WHERE id = ?", (id.partition(".")[0],)).fetchall():
            found[id] = of_template(rows[0][0]).get("user")
    return found


class OwnedJobs:
    """Finds the numbers of one user's jobs, up to number `upto`, on the thread of its `QueueReader`."""

    def __init__(self, execute: Execute) -> None:
        self._execute = execute

    def open_arrays(self, user: str, upto: int) -> list[int]:
        query = "SELECT seq, template FROM arrays WHERE finished_ms IS NULL AND seq <= ? ORDER BY seq"
        return [seq for seq, template in self._execute(query, (upto,)) if of_template(template).get("user") == user]

    def in_state(self, user: str, state: str, after: int, upto: int) -> tuple[list[int], int | None]:
        """One slice of the jobs in this state, and the `after` of the next slice if there may be one."""
        query = (
            f"SELECT seq, {USER} IS ? FROM jobs INDEXED BY jobs_by_state "  # noqa: S608 - a constant
            "WHERE state = ? AND seq > ? AND seq <= ? ORDER BY seq LIMIT ?"
        )
        rows = self._execute(query, (user, state, after, upto, SCAN_LIMIT)).fetchall()
        return [seq for seq, is_owned in rows if is_owned], rows[-1][0] if len(rows) == SCAN_LIMIT else None
