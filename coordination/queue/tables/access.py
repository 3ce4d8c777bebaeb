"""The table ``access``: small JSON records such as users, token hashes and quotas, each with a kind and a name.

The state machine does not interpret them. The leader validates a change, and states the body that it expects to
replace, so that concurrent changes cannot overwrite each other.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any

from coordination.errors import Refused
from coordination.queue import commands as c

USER = "user"  # the kind of a user's record (`p2p.access.users`)
UNTRUSTED_NODE = "untrusted_node"  # `p2p.access.untrusted`
POOL = "pool"  # `p2p.features.pools.store`
MAX_PER_KIND = 10_000
_VERSION = ("", "version")  # the row that counts the changes
_BODY = "SELECT body FROM access WHERE kind = ? AND name = ?"
_PUT = "INSERT OR REPLACE INTO access VALUES (?, ?, ?)"


def change(run: Callable[..., Any], command: c.ChangeAccess) -> Refused | None:
    """Applies all of the command's changes, or none. `run` executes a statement."""
    reads = AccessReads(run)
    for item in command.changes:
        stored = reads.body(item.kind, item.name)
        if item.expected is not None and item.expected != stored:
            problem = "changed in the meantime; try again" if item.expected else "exists already"
            return Refused(409, f"{item.kind} {item.name} {problem}", field="name")
        if item.body and not stored and reads.count(item.kind) >= MAX_PER_KIND:
            return Refused(409, f"the limit of {MAX_PER_KIND} records of the kind {item.kind} is reached", field="name")
    for item in command.changes:
        if item.body:
            run(_PUT, (item.kind, item.name, item.body))
        else:
            run("DELETE FROM access WHERE kind = ? AND name = ?", (item.kind, item.name))
    run(_PUT, (*_VERSION, str(reads.version() + 1)))
    return None


class AccessReads:
    """Queries of the table. `run` executes a statement."""

    def __init__(self, run: Callable[..., Any]) -> None:
        self._run = run

    def version(self) -> int:
        """The number of changes so far."""
        return int(self.body(*_VERSION) or 0)

    def body(self, kind: str, name: str) -> str:
        """A record's JSON, or an empty string if there is no such record."""
        rows = self._run(_BODY, (kind, name)).fetchall()
        return str(rows[0][0]) if rows else ""

    def count(self, kind: str) -> int:
        return int(self._run("SELECT count(*) FROM access WHERE kind = ?", (kind,)).fetchall()[0][0])

    def of_kind(self, kind: str) -> dict[str, str]:
        return dict(self._run("SELECT name, body FROM access WHERE kind = ? ORDER BY name", (kind,)))

    def names(self, kind: str, *, containing: str = "{") -> list[str]:
        """The names of the records whose JSON contains this text."""
        query = "SELECT name FROM access WHERE kind = ? AND instr(body, ?) ORDER BY name"
        return [name for (name,) in self._run(query, (kind, containing))]

    def kinds(self, but: Collection[str]) -> list[str]:
        query = "SELECT DISTINCT kind FROM access WHERE kind <> '' ORDER BY kind"
        return [kind for (kind,) in self._run(query, ()) if kind not in but]
