"""Holds back a job whose files are known only after its dependencies have finished, until the leader has bound them.

The spec of such a job or array lists the ids of its sources under ``awaits``. Besides its dependencies, it waits for
`UNBOUND` in the table ``deps``. It also has a row there for each source, which protects that source from retention. All
of these rows go when the job is bound (`commands.Bind`) or cancelled. `coordination.leader.sources.awaited_files` is
the other half.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from coordination.queue.dependencies import HELD, UNBOUND, Dependencies
from coordination.queue.specs import awaited

NO_FILES = "no_source_files"  # the reason of a job that fails because it cannot be bound
# The jobs and arrays that wait for nothing but the leader.
READY = (
    f"SELECT seq FROM deps g WHERE dep = {UNBOUND} "  # noqa: S608 - constants
    f"AND NOT EXISTS (SELECT 1 FROM deps WHERE seq = g.seq AND dep < {UNBOUND})"
)


def awaited_by(run: Callable[..., Any], sources: Iterable[int]) -> int | None:
    """The number of a job or an array that awaits the files of one of these numbers, if there is one."""
    rows = (run("SELECT seq FROM deps WHERE dep = ? LIMIT 1", (HELD + seq,)).fetchall() for seq in sources)
    return next((int(row[0][0]) for row in rows if row), None)


class Gates:
    """On the state machine's connection. Other threads may read `exist`, which is False if no job is held back."""

    def __init__(self, run: Callable[..., Any], deps: Dependencies) -> None:
        self._run, self._deps = run, deps
        self.exist = True
        self.recheck()

    def recheck(self) -> None:
        query = "SELECT 1 FROM deps WHERE dep = ? LIMIT 1"
        self.exist = self.exist and self._run(query, (UNBOUND,)).fetchone() is not None

    def close(self, seq: int, spec: bytes) -> int:
        """Holds back job or array number `seq` if its spec requires that. Returns the number of added blockers."""
        sources = awaited(spec)
        if sources is None:
            return 0
        found = filter(None, map(self._deps.find, sources))
        self._deps.wait(seq, [UNBOUND, *sorted({HELD + source.seq for source in found})])
        self.exist = True
        return 1

    def open(self, seq: int) -> bool:
        """Removes the gate of number `seq`, if it waits for nothing else. Returns whether it did."""
        if self._run(f"{READY} AND seq = ?", (seq,)).fetchone() is None:
            return False
        self._run("DELETE FROM deps WHERE seq = ?", (seq,))
        return True
