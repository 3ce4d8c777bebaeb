"""Opens ``state.db``, checkpoints its SQLite write-ahead log (WAL), and loads the ``.sql`` files of this package.

`state_machine` owns the rows, and `p2p.raft.journal.checkpoints` decides when to checkpoint.
"""

from __future__ import annotations

import errno
import re
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from importlib import resources
from pathlib import Path

import apsw

CACHED_STATEMENTS = 512  # of a connection; jobs that feed each other use more than the default of 100
KEPT_LOG_BYTES = 32 << 20  # a WAL file up to this size is reused, and a larger one is truncated
_FAILED_SYNC = (apsw.SQLITE_IOERR_FSYNC, apsw.SQLITE_IOERR_DIR_FSYNC)
_NAME = re.compile(r"^-- name: (\w+)", re.MULTILINE)


class QueueFile:
    """The only writing connection. Any thread may read `log_bytes`."""

    def __init__(self, path: str) -> None:
        """Opens or creates the file at `path`. Raises OSError (ENOSPC) on a full disk."""
        self._path = path
        self.db = apsw.Connection(path, statementcachesize=CACHED_STATEMENTS)
        self.db.set_busy_timeout(100)  # for truncating the WAL beside a reader; there is no other writer
        with self.room():
            for pragma in (
                "journal_mode=WAL",
                "synchronous=NORMAL",
                "wal_autocheckpoint=0",
                "mmap_size=0",
                "cache_size=-16000",
                "temp_store=MEMORY",
            ):
                self.db.execute(f"PRAGMA {pragma}").fetchall()
        self.log_bytes = self._log_file_bytes()  # WAL bytes that await a checkpoint
        self.db.set_wal_hook(self._count_log)

    @contextmanager
    def room(self) -> Iterator[None]:
        """A context that raises SQLite's disk-full errors as OSError (ENOSPC)."""
        try:
            yield
        except apsw.Error as error:
            if not found_no_room(error, self.db.system_errno):
                raise
            raise OSError(errno.ENOSPC, f"no room for this write: {error}", self._path) from error

    def checkpoint(self) -> bool:
        """Checkpoints the WAL. Returns whether all commits are now durable in the main file, so that the next commit
        restarts the WAL. That fails while a reader (a snapshot or an external tool) holds an older view, during a
        checkpoint by another connection, and on a full disk."""
        if not _fold_in(self.db):
            return False
        if self._log_file_bytes() > KEPT_LOG_BYTES:
            self._cut_log()
        left = self._log_file_bytes()
        self.log_bytes = left if left > KEPT_LOG_BYTES else 0
        return True

    def close(self) -> None:
        """Closes the file, and removes the WAL unless there is a reader."""
        try:
            self._cut_log()
        except apsw.ConnectionClosedError:
            return  # the node is stopping while this file is being replaced
        self.db.close()

    def _cut_log(self) -> None:
        try:
            self.db.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_TRUNCATE)
        except apsw.Error as error:
            if not _is_put_off(error, self.db):
                raise

    def _count_log(self, _db: apsw.Connection, _name: str, pages: int) -> int:
        self.log_bytes = pages << 12
        return apsw.SQLITE_OK

    def _log_file_bytes(self) -> int:
        log = Path(f"{self._path}-wal")
        return log.stat().st_size if log.exists() else 0


def fold_in(path: str) -> bool:
    """Checkpoints the WAL from any thread, on a separate connection. Returns whether everything committed before the
    call is now durable, in the main file or in a synced WAL."""
    db = apsw.Connection(path, flags=apsw.SQLITE_OPEN_READWRITE)
    try:
        # Closing this connection must not remove the log: the other one still writes to it.
        db.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
        db.execute("SELECT count(*) FROM sqlite_master").fetchall()  # a connection sees the WAL only after a first read
        return _fold_in(db)
    finally:
        db.close()


def _fold_in(db: apsw.Connection) -> bool:
    try:
        in_log, folded = db.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_PASSIVE)
    except apsw.Error as error:
        if not _is_put_off(error, db):
            raise
        return False
    return folded >= in_log


def _is_put_off(error: apsw.Error, db: apsw.Connection) -> bool:
    """Whether a reader or a full disk postponed the checkpoint. This is harmless, because the WAL is committed."""
    return isinstance(error, apsw.BusyError) or found_no_room(error, db.system_errno)


def found_no_room(error: BaseException, system_errno: int) -> bool:
    """Whether SQLite failed because the disk is full. `p2p.raft.storage.disk` also uses this. A failed fsync never
    counts, because the contents of the disk are unknown afterwards."""
    if isinstance(error, apsw.IOError) and getattr(error, "extendedresult", 0) not in _FAILED_SYNC:
        return system_errno in (errno.ENOSPC, errno.EDQUOT)
    return isinstance(error, apsw.FullError)


@cache
def statements() -> dict[str, str]:
    """The named statements of ``queries.sql`` (as in ``procrastinate/sql/``)."""
    parts = _NAME.split(_script("queries.sql"))[1:]
    named: dict[str, str] = {}
    for name, body in zip(parts[::2], parts[1::2], strict=True):
        _, _, statement = body.partition("\n")
        assert name not in named, f"queries.sql names {name} twice"
        named[name] = " ".join(statement.split())
    return named


@cache
def schema() -> str:
    """The script that creates an empty queue."""
    return _script("schema.sql")


def _script(name: str) -> str:
    return resources.files("coordination.queue").joinpath(name).read_text(encoding="utf-8")
