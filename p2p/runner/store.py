"""The runner's durable records: a small SQLite file that is also the node's outbox of exit codes.

An attempt's row is written before its process exists, and kept until the node acknowledges the result. Intents need no
fsync, because a power failure that loses them also kills the processes. Results are fsynced. Every method blocks.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from functools import cache
from itertools import chain
from pathlib import Path
from typing import Any

import apsw

from p2p.runner.address import RECORDS_NAME
from p2p.runner.attempts import EXITED, RECORD_COLUMNS
from p2p.runner.protocol import MAX_FORGOTTEN, Key

_WAL_BYTES = 4 * 1024 * 1024
MAX_LOG_PAGES = 1_000
SPARE_BYTES = 128 * 1024  # for several results with long errors

_SCHEMA = """
CREATE TABLE IF NOT EXISTS attempts (
    job TEXT NOT NULL, attempt INTEGER NOT NULL,
    state TEXT NOT NULL CHECK (state IN ('starting', 'running', 'exited')),
    directory TEXT NOT NULL, grace_seconds REAL NOT NULL, log_cap_bytes INTEGER NOT NULL, command TEXT NOT NULL,
    pid INTEGER, pid_start INTEGER, boot_id TEXT NOT NULL,
    started_ms INTEGER, ended_ms INTEGER, exit_code INTEGER, signal INTEGER, reason TEXT NOT NULL, error TEXT,
    user_seconds REAL, system_seconds REAL, max_rss_mb REAL,
    PRIMARY KEY (job, attempt)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS forgotten (
    number INTEGER PRIMARY KEY AUTOINCREMENT, job TEXT NOT NULL, attempt INTEGER NOT NULL, UNIQUE (job, attempt)
);
"""
_COLUMNS = ", ".join(RECORD_COLUMNS)
# Each takes rows in place of its {}.
_PUT = f"INSERT OR REPLACE INTO attempts ({_COLUMNS}) VALUES {{}}"  # noqa: S608
_DELETE = "DELETE FROM attempts WHERE (job, attempt) IN (SELECT * FROM (VALUES {}))"
_FORGET = "INSERT OR REPLACE INTO forgotten (job, attempt) VALUES {}"
_FORGOTTEN = "SELECT job, attempt FROM (VALUES {}) CROSS JOIN forgotten ON job = column1 AND attempt = column2"
_AT_ONCE = (32, 4, 1)  # rows per statement; each statement releases and reacquires the GIL
_STATE = RECORD_COLUMNS.index("state")

Row = Sequence[Any]

StoreError = apsw.Error
StoreCorrupt = (apsw.CorruptError, apsw.NotADBError)


class RunnerStore:
    """A corrupt file is moved aside and recreated, which ``lost_records`` then describes."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / RECORDS_NAME
        self.lost_records: str | None = None
        self._log_pages = 0  # in the write-ahead log
        self._has_failed = False  # the last transaction
        self._syncs: bool | None = None  # whether transactions are fsynced; None until set
        try:
            self._open()
        except StoreCorrupt as error:
            self._set_aside()
            self._open()
            self.lost_records = f"{self._path.name} was corrupt ({error}) and was moved aside"

    def load(self) -> list[Row]:
        return list(self._db.execute(f"SELECT {_COLUMNS} FROM attempts"))  # noqa: S608

    def commit(self, *, intents: Sequence[Row], changes: Sequence[Row], acks: Sequence[Key]) -> set[Key]:
        """Runs one transaction, and returns the intents that were rejected as already acknowledged. A transaction with
        only intents never waits for an fsync."""
        self._sync(any(row[_STATE] == EXITED for row in changes))
        if (self._has_failed or self._log_pages > MAX_LOG_PAGES) and (changes or acks):
            self._restart_log()
        self._has_failed = True
        with self._db:
            self._forget(acks)
            refused = set(self._run_for(_FORGOTTEN, [row[:2] for row in intents]))
            self._run_for(_PUT, [*(row for row in intents if (row[0], row[1]) not in refused), *changes])
        self._has_failed = False
        return refused

    def _restart_log(self) -> None:
        """The next transaction overwrites the write-ahead log from its start, which needs no free space."""
        self._db.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_PASSIVE)

    def _allocate_spare_pages(self) -> None:
        """Grows the database and its log, so that results can be recorded after a job has filled the disk."""
        with suppress(apsw.FullError, apsw.IOError):
            self._sync(False)
            self._db.execute("CREATE TABLE IF NOT EXISTS spare AS SELECT zeroblob(?)", (SPARE_BYTES,))
            self._restart_log()
            self._db.execute("DROP TABLE spare")

    def _run_for(self, statement: str, rows: Sequence[Row]) -> list[Any]:
        found, at = [], 0
        for many in _AT_ONCE:
            while len(rows) - at >= many:
                values = tuple(chain.from_iterable(rows[at : at + many]))
                found += self._db.execute(_with_rows(statement, many, len(rows[0])), values).fetchall()
                at += many
        return found

    def _sync(self, syncs: bool) -> None:
        if syncs != self._syncs:
            self._db.execute("PRAGMA synchronous=FULL" if syncs else "PRAGMA synchronous=NORMAL")
            self._syncs = syncs

    def replace(self) -> None:
        """Recreates a file that became corrupt while in use."""
        self._db.close(True)
        self._set_aside()
        self._open()

    def close(self) -> None:
        self._db.close()

    def _forget(self, acks: Sequence[Key]) -> None:
        if not acks:
            return
        self._run_for(_DELETE, acks)
        self._run_for(_FORGET, acks)
        newest = self._db.last_insert_rowid()
        self._db.execute("DELETE FROM forgotten WHERE number <= ?", (newest - MAX_FORGOTTEN,))

    def _open(self) -> None:
        self._db = db = apsw.Connection(os.fspath(self._path))
        self._syncs = None
        try:
            db.set_busy_timeout(5_000)
            db.execute("PRAGMA journal_mode=WAL").fetchall()
            db.execute(f"PRAGMA journal_size_limit={_WAL_BYTES}").fetchall()
            db.execute("PRAGMA cache_size=-1024")  # KiB
            db.set_wal_hook(self._count_log_pages)  # in place of SQLite's own, which may sync at any commit
            verdict = db.execute("PRAGMA quick_check(1)").fetchall()
            if verdict != [("ok",)]:
                raise apsw.CorruptError(str(verdict[0][0]))
            db.execute(_SCHEMA)
            db.execute(f"SELECT {_COLUMNS} FROM attempts LIMIT 0")  # noqa: S608
            self._allocate_spare_pages()
        except BaseException:
            db.close(True)
            raise

    def _count_log_pages(self, _db: apsw.Connection, _name: str, pages: int) -> int:
        self._log_pages = pages
        return apsw.SQLITE_OK

    def _set_aside(self) -> None:
        """Keeps only the newest corrupt file, for inspection."""
        for suffix in ("", "-wal", "-shm"):
            path = self._path.with_name(self._path.name + suffix)
            if path.exists():
                path.replace(path.with_name(f"{RECORDS_NAME}.broken{suffix}"))


@cache
def _with_rows(statement: str, rows: int, columns: int) -> str:
    return statement.format(", ".join([f"({', '.join('?' * columns)})"] * rows))
