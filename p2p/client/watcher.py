"""Waits for many jobs on a few threads, and survives the failure of nodes.

A `_Lane` watches up to MOST_IDS jobs or arrays. Its thread requests the jobs that have finished since its previous
request, and the node delays the response until there is one (``GET /jobs?ended_after=``). Adding a job interrupts that
request, so that the next one includes the new job.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from urllib.parse import urlencode

from coordination.errors import CoordinationError, Refused
from coordination.http.connection import Connection, Interrupted
from coordination.jobs import outcome
from coordination.jobs.received import AnyRecord, get_record, records_in
from coordination.reads.ended_jobs import STATES

log = logging.getLogger(__name__)

MOST_IDS = 200
WAIT_SECONDS = 20
LOOK_SECONDS = 300.0
AGAIN_SECONDS = 1.0
GATHER_SECONDS = 0.02  # jobs that are submitted together are requested together
NOT_FOUND = 404

Ended = Callable[[AnyRecord], bool]  # receives a finished job, member or array; returns whether to stop watching
GONE: AnyRecord = {"state": "gone", "error": "the cluster has deleted its record"}


class JobWatcher:
    """Its threads exit when there is nothing left to wait for."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._lanes: list[_Lane] = []
        self._lock = threading.Lock()

    def add(self, id: str, ended: Ended) -> None:
        """Calls `ended` on another thread, with no lock held, when the job or a member of the array has finished."""
        with self._lock:
            self._lanes = [lane for lane in self._lanes if not lane.is_over]
            if not any(lane.takes(id, ended) for lane in self._lanes):
                self._lanes.append(_Lane(self._connection.another(), id, ended))


class _Lane:
    def __init__(self, connection: Connection, id: str, ended: Ended) -> None:
        self._connection, self._wanted = connection, {id: ended}
        self._lock = threading.Lock()
        self._mark = ""  # the cursor up to which all jobs have been delivered
        self._new: list[str] = []  # these may have finished before the cursor
        self._warned: set[str] = set()
        self._looked_at = time.monotonic()
        self.is_over = False
        threading.Thread(target=self._run, name="p2p-client", daemon=True).start()

    def takes(self, id: str, ended: Ended) -> bool:
        with self._lock:
            if self.is_over or id in self._wanted or len(self._wanted) >= MOST_IDS:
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
                    self._poll(new, "0", wait=0)
                    new = []
                self._mark = self._poll(ids, self._mark or "0")
                continue
            except Interrupted:
                time.sleep(GATHER_SECONDS)
            except CoordinationError as error:  # the connection has already retried; the jobs keep running
                log.warning("cannot get the results of jobs, retrying: %s", error)
                time.sleep(AGAIN_SECONDS)
            except Exception:
                log.exception("cannot get the results of jobs, retrying")
                time.sleep(AGAIN_SECONDS)
            with self._lock:
                self._new += new

    def _poll(self, ids: list[str], mark: str, *, wait: int = WAIT_SECONDS) -> str:
        """Delivers the jobs that finished after the cursor `mark`. Returns the next cursor."""
        query = urlencode({"ended_after": mark, "jobs": ",".join(ids), "wait": wait, "limit": 1000})
        try:
            page = self._connection.get(f"/jobs?{query}", wait=wait)
        except Refused as error:
            if error.status != NOT_FOUND:
                raise
            self._look_at_each(ids)  # one of them has been deleted
            return mark
        for record in records_in(page):
            for id in {record["id"], record["id"].partition(".")[0]}.intersection(ids):
                self._deliver(id, record)
        is_late = wait and not records_in(page) and time.monotonic() - self._looked_at > LOOK_SECONDS
        cancelled = {record["id"].partition(".")[0] for record in records_in(page) if record["state"] == "cancelled"}
        self._look_at_each([id for id in ids if is_late or id in cancelled])
        if is_late:
            self._looked_at = time.monotonic()
        return str(page["cursor"])

    def _look_at_each(self, ids: list[str]) -> None:
        """Finds what no list of finished jobs shows: deleted jobs, and arrays with members that were never created."""
        for id in ids:
            if id not in self._wanted:
                continue
            try:
                record = get_record(self._connection.get, id)
            except Refused as refusal:
                if refusal.status != NOT_FOUND:
                    raise
                record = {**GONE, "id": id}
            if record["state"] in (*STATES, "gone"):
                self._deliver(id, record)

    def _deliver(self, id: str, record: AnyRecord) -> None:
        with self._lock:
            ended = self._wanted.get(id)
        if ended is not None and id not in self._warned and (lines := outcome.not_resumed_lines(record)):
            self._warned.add(id)  # the members of an array run the same program
            log.warning("%s", lines[0])
        if ended is not None and ended(record):
            with self._lock:
                self._wanted.pop(id, None)
            self._warned.discard(id)
