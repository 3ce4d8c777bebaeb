"""Waits for many jobs at once, on a few threads, whatever becomes of nodes meanwhile.

A `_Lane` has up to MOST_IDS jobs or arrays. Its thread asks the cluster for those that have ended since it last did,
and the answer is held back until there is one (``GET /jobs?ended_after=``). Who adds a job breaks that request off, so
that the next one has the new job too.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from typing import Any
from urllib.parse import quote, urlencode

from coordination.errors import CoordinationError, Refused
from coordination.http.connection import Connection, Interrupted
from coordination.reads.ended_jobs import STATES

log = logging.getLogger(__name__)

MOST_IDS = 200
WAIT_SECONDS = 20
LOOK_SECONDS = 300.0
AGAIN_SECONDS = 1.0
GATHER_SECONDS = 0.02  # jobs that are submitted together are asked for together
NOT_FOUND = 404

Record = dict[str, Any]
Ended = Callable[[Record], bool]  # is told of a job, a member or a whole array; returns whether that was the last of it
GONE: Record = {"state": "gone", "error": "the cluster does not know it any more"}


class Watcher:
    """Its threads end when there is nothing left to wait for."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._lanes: list[_Lane] = []
        self._lock = threading.Lock()

    def add(self, id: str, ended: Ended) -> None:
        """`ended` is called, on another thread, with the record of the job, or of each member of an array, once it has
        ended."""
        with self._lock:
            self._lanes = [lane for lane in self._lanes if not lane.is_over]
            if not any(lane.takes(id, ended) for lane in self._lanes):
                self._lanes.append(_Lane(self._connection.another(), id, ended))


class _Lane:
    def __init__(self, connection: Connection, id: str, ended: Ended) -> None:
        self._connection, self._wanted = connection, {id: ended}
        self._lock = threading.Lock()
        self._mark = ""  # up to where all have been told
        self._new: list[str] = []  # may have ended before that
        self._looked_at = time.monotonic()
        self.is_over = False
        threading.Thread(target=self._run, name="p2p-client", daemon=True).start()

    def takes(self, id: str, ended: Ended) -> bool:
        with self._lock:
            if self.is_over or len(self._wanted) >= MOST_IDS:
                return False
            self._wanted[id] = ended
            self._new.append(id)
        self._connection.interrupt()
        return True

    def _run(self) -> None:
        while True:
            with self._lock:
                ids, new = list(self._wanted), self._new
                self._new = []
                if not ids:
                    self.is_over = True
                    return
            try:
                if new and self._mark:
                    self._ask(new, "0", wait=0)
                    new = []
                self._mark = self._ask(ids, self._mark or "0")
                continue
            except Interrupted:
                time.sleep(GATHER_SECONDS)
            except CoordinationError as error:  # it has been patient already; the jobs run on without us
                log.warning("what came of jobs is not known now, and is asked for again: %s", error)
                time.sleep(AGAIN_SECONDS)
            except Exception:
                log.exception("what came of jobs")
                time.sleep(AGAIN_SECONDS)
            with self._lock:
                self._new += new

    def _ask(self, ids: list[str], mark: str, *, wait: int = WAIT_SECONDS) -> str:
        """Tells of those that have ended after the mark; returns the next one."""
        query = urlencode({"ended_after": mark, "jobs": ",".join(ids), "wait": wait, "limit": 1000})
        try:
            page = self._connection.get(f"/jobs?{query}", wait=wait)
        except Refused as error:
            if error.status != NOT_FOUND:
                raise
            self._look_at_each(ids)  # one of them has been forgotten
            return mark
        for record in page["jobs"]:
            self._tell(record["id"] if record["id"] in ids else record["id"].partition(".")[0], record)
        is_late = wait and not page["jobs"] and time.monotonic() - self._looked_at > LOOK_SECONDS
        if is_late or any(record["state"] == "cancelled" for record in page["jobs"]):
            self._look_at_each(ids)
        return str(page["cursor"])

    def _look_at_each(self, ids: list[str]) -> None:
        """For what is in no list of ended jobs: an array whose other members were never made, and what the cluster has
        forgotten."""
        self._looked_at = time.monotonic()
        for id in ids:
            if id not in self._wanted:
                continue
            try:
                record = self._connection.get(f"/jobs/{quote(id, safe='')}")
            except Refused as refusal:
                if refusal.status != NOT_FOUND:
                    raise
                record = {**GONE, "id": id}
            if record["state"] in (*STATES, "gone"):
                self._tell(id, record)

    def _tell(self, id: str, record: Record) -> None:
        with self._lock:
            ended = self._wanted.get(id)
        if ended is not None and ended(record):
            with self._lock:
                self._wanted.pop(id, None)
