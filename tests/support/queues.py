"""Opens new queues as copies of an empty one, because creating the tables takes longer than most tests."""

from __future__ import annotations

import tempfile
from functools import cache
from pathlib import Path

import apsw

from coordination.queue.state_machine import QueueState

IN_MEMORY = ":memory:"


def open_queue(path: str = IN_MEMORY) -> QueueState:
    """Like ``QueueState(path)``, but never flushed to the disk."""
    if path == IN_MEMORY:
        return _in_memory()
    if not Path(path).exists():
        Path(path).write_bytes(_empty_file())
    state = QueueState(path)
    state._db.pragma("synchronous", "OFF")
    return state


def _in_memory() -> QueueState:
    empty = _empty_queue()._db

    def copy_tables(db: apsw.Connection) -> None:
        if not db.filename:  # another thread may open a file meanwhile
            with db.backup("main", empty, "main") as backup:
                backup.step()

    apsw.connection_hooks.append(copy_tables)
    try:
        return QueueState(IN_MEMORY)
    finally:
        apsw.connection_hooks.remove(copy_tables)


@cache
def _empty_queue() -> QueueState:
    return QueueState(IN_MEMORY)


@cache
def _empty_file() -> bytes:
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "state.db")
        QueueState(str(file)).close()
        return file.read_bytes()
