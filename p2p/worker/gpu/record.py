"""A local SQLite record of which jobs held this node's GPUs, limited to 30 days and 8 MB. Every method blocks.

There is one row per attempt, GPU and hour. Finished short jobs of the same kind, group and user are merged into one
row. The record is only informational, so a corrupt file is recreated. `p2p.loops.gpu_recorder` writes it.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import apsw

log = logging.getLogger(__name__)

HOUR_MS = 3_600_000
KEPT_HOURS = 30 * 24
MAX_BYTES = 8 << 20
SHORT_MS = 300_000  # jobs that held a GPU for less than this are merged
SETTLED_MS = 600_000  # this long after they finish
_COLUMNS = "hour, gpu, job, attempt, place, name, kind, grp, user, began, ended, held, busy, measured, jobs"
_SCHEMA = f"""CREATE TABLE IF NOT EXISTS held ({_COLUMNS}, PRIMARY KEY (hour, gpu, job, attempt)) WITHOUT ROWID"""
_ADD = f"""
    INSERT INTO held ({_COLUMNS}) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?) ON CONFLICT DO UPDATE SET
    began = min(began, excluded.began), ended = max(ended, excluded.ended), held = held + excluded.held,
    busy = busy + excluded.busy, measured = measured + excluded.measured"""  # noqa: S608
_SHORT = f"""job <> '' AND ended < :settled AND (
    attempt = 0 OR (held < {SHORT_MS} AND began > hour * {HOUR_MS} AND ended < (hour + 1) * {HOUR_MS}))"""
_TOGETHER = f"""
    CREATE TEMP TABLE together AS
        SELECT hour, gpu, max(job) AS job, 0 AS attempt, place, '' AS name, kind, grp, user, min(began) AS began,
            max(ended) AS ended, sum(held) AS held, sum(busy) AS busy, sum(measured) AS measured, sum(jobs) AS jobs
        FROM held WHERE {_SHORT} GROUP BY hour, gpu, kind, grp, user HAVING count(*) > 1;
    DELETE FROM held WHERE {_SHORT}
        AND (hour, gpu, kind, grp, user) IN (SELECT hour, gpu, kind, grp, user FROM together);
    INSERT OR REPLACE INTO held ({_COLUMNS}) SELECT {_COLUMNS} FROM together;
    DROP TABLE together;"""  # noqa: S608


class GpuHourUse(NamedTuple):
    """One attempt's use of one GPU within one hour. Times are unix ms. `held`, `busy` and `measured` are ms of a whole
    GPU, and `busy` is part of `measured`. Merged short jobs have `attempt` 0. An empty `job` records the GPU's
    presence."""

    hour: int
    gpu: str
    job: str
    attempt: int
    place: int  # its index on the node
    name: str
    kind: str
    group: str
    user: str
    began: int
    ended: int
    held: int
    busy: int
    measured: int
    jobs: int = 1


class GpuUseLog:
    """Thread-safe."""

    def __init__(self, path: Path) -> None:
        self._path, self._lock = path, threading.Lock()
        self._db: apsw.Connection | None = None

    def add(self, pieces: Sequence[GpuHourUse]) -> None:
        """Adds the pieces to their rows atomically. Raises apsw.Error, for example on a full disk."""
        with self._lock, self._open() as db:
            db.executemany(_ADD, pieces)

    def known_until(self, job: str, attempt: int, gpu: str) -> int | None:
        with self._lock:
            found = self._open().execute(
                "SELECT max(ended) FROM held WHERE gpu = ? AND job = ? AND attempt = ?", (gpu, job, attempt)
            )
            return next(iter(found))[0]  # type: ignore[no-any-return]

    def since(self, since_ms: int) -> list[GpuHourUse]:
        """The pieces that extend past `since_ms`, sorted by GPU and time."""
        with self._lock:
            rows = self._open().execute(
                f"SELECT {_COLUMNS} FROM held WHERE hour >= ? AND ended > ? ORDER BY gpu, began",  # noqa: S608
                (since_ms // HOUR_MS, since_ms),
            )
            return [GpuHourUse(*row) for row in rows]

    def tidy(self, now_ms: int) -> None:
        """Merges short jobs, and deletes the oldest rows to meet the limits on age and size."""
        with self._lock, self._open() as db:
            db.execute("DELETE FROM held WHERE hour < ?", (now_ms // HOUR_MS - KEPT_HOURS,))
            db.execute(_TOGETHER, {"settled": now_ms - SETTLED_MS})
            while self._bytes(db) > MAX_BYTES:
                db.execute("DELETE FROM held WHERE hour <= (SELECT min(hour) + 23 FROM held)")

    def close(self) -> None:
        with self._lock:
            if self._db is not None:
                self._db.close(True)
                self._db = None

    @staticmethod
    def _bytes(db: apsw.Connection) -> int:
        pages, free, size = (int(db.pragma(name)) for name in ("page_count", "freelist_count", "page_size"))
        return (pages - free) * size

    def _open(self) -> apsw.Connection:
        if self._db is None:
            try:
                self._db = self._connected()
            except (apsw.CorruptError, apsw.NotADBError) as error:
                log.warning("%s is corrupt (%s) and is recreated", self._path, error)
                for suffix in ("", "-wal", "-shm"):
                    self._path.with_name(self._path.name + suffix).unlink(missing_ok=True)
                self._db = self._connected()
        return self._db

    def _connected(self) -> apsw.Connection:
        db = apsw.Connection(str(self._path))
        try:
            db.pragma("journal_mode", "wal")
            db.pragma("synchronous", 1)  # NORMAL: a power failure may lose the last minutes, but corrupts nothing
            db.pragma("journal_size_limit", 1 << 20)
            if (verdict := db.execute("PRAGMA quick_check(1)").fetchall()) != [("ok",)]:
                raise apsw.CorruptError(str(verdict))
            db.execute(_SCHEMA)
        except BaseException:
            db.close(True)
            raise
        return db
