"""The operators' interface to the queue, for any Python shell that can reach a running node.

Start with ``from coordination.work_queue import get_work_queue``. Every method blocks briefly and may be called inside
a running event loop. `coordination.operations` implements and documents the operations.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterable
from typing import Any

from coordination import live
from coordination.answers import Answer, Count
from coordination.jobs.received import as_batch, as_record, as_submitted
from coordination.jobs.states import FINISHED

MOST = 1_000  # jobs per page


class WorkQueue:
    """A handle on the queue. It holds no connection or state, so it can be kept indefinitely."""

    def _call(self, operation: str, **arguments: Any) -> Answer:
        return live.backend().call(operation, **arguments)

    def get_stats(self) -> Answer:
        """A summary of the queue: ``pending``, ``in_progress``, ``completed_hour``, ``failed_hour``,
        ``oldest_item_age_seconds``, ``by_kind``, ``by_state`` and more.
        """
        return self._call("queue_status")

    def get_pending_count(self) -> int:
        """Jobs that could start now."""
        return int(self.get_stats()["pending"])

    def get_in_progress_count(self) -> int:
        """Jobs claimed or running."""
        return int(self.get_stats()["in_progress"])

    def get_active_workers(self) -> list[Answer]:
        """Workers with a heartbeat within a lease: ``[{node, last_heartbeat (unix seconds), assigned, completed,
        failed}]``."""
        return list(self.get_stats()["workers"])

    def get_stuck_jobs(self, threshold_seconds: float = 3600) -> list[Answer]:
        """Jobs that have been in progress for at least the threshold *and* appear stuck. Age alone is not enough.

        ``[{id, kind, worker, attempt, claimed_at, started_at, seconds_in_progress, reason}]``.
        """
        return list(self._call("stuck", threshold_seconds=threshold_seconds)["jobs"])

    def release_job(self, id: str, reason: str = "operator") -> Answer:
        """Returns a job to pending without using up an attempt. The old attempt is fenced off and killed."""
        return self._call("release", id=id, reason=reason)

    def get_recent_failures(self, limit: int = 20) -> list[Answer]:
        """``[{id, kind, worker, attempt, error, exit_code, failed_at}]``, newest first."""
        return list(self._call("failures", limit=limit)["jobs"])

    def clear_inactive_workers(self, threshold_seconds: float = 300) -> Count:
        """Removes workers that have been silent for this long and requeues their jobs. Returns their number."""
        return Count(self._call("clear_inactive_workers", threshold_seconds=threshold_seconds)["cleared"])

    def purge_failed_jobs(self, max_age_hours: float = 24) -> Count:
        """Deletes failed jobs older than `max_age_hours`, and returns their number."""
        return Count(self._call("purge_failed", max_age_hours=max_age_hours)["purged"])

    def retry_failed_jobs(
        self,
        kind: str | None = None,
        group: str | None = None,
        array: str | None = None,
        max_age_hours: float | None = None,
        limit: int | None = None,
        user: str | None = None,
    ) -> Count:
        """Requeues failed jobs with a fresh set of attempts, newest first, and returns their number."""
        filters = {
            "kind": kind,
            "group": group,
            "array": array,
            "user": user,
            "max_age_hours": max_age_hours,
            "limit": limit,
        }
        given = {name: value for name, value in filters.items() if value is not None}
        return Count(self._call("retry_failed", **given)["retried"])

    def clear_all(self, include_running: bool = False, user: str | None = None) -> Count:
        """Cancels all jobs that have not started, or all jobs with `include_running`. Returns their number. `user`
        limits this to one user's jobs."""
        of_user = {} if user is None else {"user": user}
        return Count(self._call("clear", include_running=include_running, **of_user)["cleared"])

    def release_stuck_jobs(self, threshold_seconds: float = 3600) -> Count:
        """Releases the jobs that `get_stuck_jobs` lists; returns how many."""
        return Count(self._call("release_stuck", threshold_seconds=threshold_seconds)["released"])

    def health_check(self) -> Answer:
        """The queue's health, as `is_healthy`, `message` and `details`."""
        health: Answer = self.get_stats()["health"]
        return health

    def add_job(self, **job: Any) -> str:
        """Submits one job, with the fields of `coordination.jobs.job.JobSpec` as keywords; returns its id.

        After OutcomeUnknown, repeat the call with the error's `idempotency_key`: the job is created at most once."""
        key = job.pop("idempotency_key", None)
        return as_submitted(self._call("submit", body=job, key=key))["id"]

    def add_jobs(self, jobs: Iterable[dict[str, Any]], *, idempotency_key: str | None = None) -> list[str]:
        """Submits several jobs atomically and returns their ids. ``"#0"`` in `depends_on` refers to the first."""
        return as_batch(self._call("submit", body={"jobs": list(jobs)}, key=idempotency_key))["ids"]

    def list_jobs(self, limit: int | None = None, **filters: str) -> list[Answer]:
        """The jobs, the newest first; at most `limit`, or all. The filters are parameters of ``GET /jobs``: `state`,
        `kind`, `group`, `worker`, `user`, `array`, `q`."""
        found: list[Answer] = []
        cursor: dict[str, str] = {}
        while limit is None or len(found) < limit:
            page = self._call("list_jobs", **filters, **cursor, limit=MOST if limit is None else min(limit, MOST))
            found += page["jobs"]
            if page["cursor"] is None:
                break
            cursor = {"cursor": page["cursor"]}
        return found[:limit]

    def wait(self, id: str, timeout_seconds: float = math.inf) -> Answer:
        """Waits until a job or array has finished, and returns its record. Raises TimeoutError."""
        began = time.monotonic()
        while (state := as_record(record := self.get_job(id))["state"]) not in FINISHED:
            waited = time.monotonic() - began
            if waited >= timeout_seconds:
                raise TimeoutError(f"{id} is {state} after {timeout_seconds:g} s")
            time.sleep(min(max(waited / 10, 0.05), 1.0, timeout_seconds - waited))
        return record

    def get_job(self, id: str) -> Answer:
        """The whole record of a job. Raises Refused (status 404) if there is none."""
        return self._call("job", id=id)

    def cancel_job(self, id: str, reason: str = "operator") -> Answer:
        """Cancels an unfinished job; returns the job's record."""
        return self._call("cancel", id=id, reason=reason)

    def retry_job(self, id: str) -> Answer:
        """Starts a failed or cancelled job over, with the steps that were cancelled because of it. Returns the job's
        record, which lists those steps under `revived`."""
        return self._call("retry", id=id)


_queue = WorkQueue()


def get_work_queue() -> WorkQueue:
    """Returns the queue of the node in this process, or of the node at ``P2P_URL``."""
    return _queue
