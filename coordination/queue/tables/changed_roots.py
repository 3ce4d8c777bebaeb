"""Collects the trees that the queue begins to need, so that the repair of copies does not have to read all of them.

Temporary triggers see every statement that adds a reference to a tree. They are not stored in ``state.db``, and they
have no effect on its tables.
"""

from __future__ import annotations

import threading
from typing import Any

import apsw

from coordination.queue.tables.tree_refs import TABLES

MOST_ROOTS = 100_000
_TRIGGERS = (
    *((table, "INSERT", "new") for table in TABLES),
    ("stored_logs", "UPDATE", "new"),
    ("files", "DELETE", "old"),  # another name of the tree may want a different number of copies
)


class ChangedRoots:
    """On the state machine's connection. Any thread may call `take`."""

    def __init__(self, db: apsw.Connection) -> None:
        self._lock = threading.Lock()
        self._uncommitted: set[Any] = set()
        self._committed: set[str] | None = None
        db.create_scalar_function("note_root", lambda *roots: self._uncommitted.update(roots), 1)
        for table, change, row in _TRIGGERS:
            db.execute(
                f"CREATE TEMP TRIGGER note_{change}_{table} AFTER {change} ON main.{table} "
                f"WHEN {row}.root IS NOT NULL "
                f"BEGIN SELECT note_root({row}.root); END"
            )

    def committed(self) -> None:
        """Passes on the roots of a transaction, whose rows the readers can now see."""
        if not self._uncommitted:
            return
        with self._lock:
            if self._committed is not None and len(self._committed) < MOST_ROOTS:
                self._committed |= self._uncommitted
            else:
                self._committed = None
        self._uncommitted.clear()

    def take(self) -> set[str] | None:
        """The roots since the previous call. None if any tree may have changed: at first, and after too many."""
        with self._lock:
            roots, self._committed = self._committed, set()
        return roots
