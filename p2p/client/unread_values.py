"""Tells the leader when a program has read the values of a job's calls, so that their file counts as fetched.

A future gets its value as soon as the job finishes. Only `result()` shows that the program has taken it.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable
from contextlib import suppress

from coordination.http.connection import Connection
from coordination.jobs.received import AnyRecord


class UnreadValues:
    """The calls of one job whose values have not been read. Thread-safe."""

    def __init__(self, job: str, calls: Iterable[object], connection: Connection) -> None:
        self._job, self._connection = job, connection
        self._calls = set(map(id, calls))  # a reference would keep their values alive

    @classmethod
    def of(cls, record: AnyRecord, calls: Iterable[object], connection: Connection) -> UnreadValues | None:
        """None unless the file with the values is all that the job has left."""
        if record["state"] != "completed" or not isinstance(record["result"], dict) or "file" not in record["result"]:
            return None
        files = sum(output["files"] for output in record["outputs"] if output["attempt"] == record["attempt"])
        has_checkpoints = (snapshot := record["snapshot"]) and any(rank["checkpoints"] for rank in snapshot["members"])
        return cls(record["id"], calls, connection) if files == 1 and not has_checkpoints else None

    def note_read(self, call: object) -> None:
        """Does not wait for the cluster, because `result()` may be called on an event loop."""
        with suppress(KeyError, RuntimeError):  # it was read before, or Python is exiting and starts no thread
            self._calls.remove(id(call))
            if not self._calls:
                request = ("/retention/fetched", {"ids": [self._job]})
                threading.Thread(target=self._connection.notify, args=request, name="p2p-fetched", daemon=False).start()
