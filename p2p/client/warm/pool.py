"""Decides how many workers an executor has.

The pool's thread submits a worker for each waiting call that no worker is about to take, but keeps only a few of them
in the cluster's queue. Workers decide for themselves when to exit. The thread is not a daemon: when the program exits,
it passes the waiting calls on as durable jobs, and tells the busy workers to finish on their own.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Collection
from typing import Any

from coordination.errors import CoordinationError
from coordination.findings import pending, received
from coordination.http.connection import Connection, is_transient
from coordination.jobs.received import AnyRecord, get_record
from p2p.client.call_jobs import CallJobs
from p2p.client.calls import PackedCall
from p2p.client.fields import Fields
from p2p.client.futures import Call
from p2p.client.pool_call import ExecutorOptions, PoolCall
from p2p.client.protocol import JobClient
from p2p.client.warm import wire
from p2p.client.warm.backlog import CallBacklog
from p2p.client.warm.worker import Worker
from p2p.client.warm.worker_job import Unsupported

log = logging.getLogger("p2p.client")

MOST_WORKERS = 256  # without `max_workers`; each needs a thread and two sockets
MOST_QUEUED = 4
TICK_SECONDS = 0.1
QUEUED_SECONDS = 2.0  # a node with free capacity starts a job within this time
WARN_SECONDS = 10.0
CONTENTION_SECONDS = 2.0
PAUSE_SECONDS = 10.0  # after a worker has failed to start
JOIN_SECONDS = 30.0
MOST_REASONS = 5  # that `is_contended` examines
_NOT_GPUS = frozenset({pending.CPUS, pending.MEMORY, pending.DISK})


class WarmPool(CallBacklog):
    """Thread-safe. Unless it `is_used`, it passes all calls to `jobs`."""

    def __init__(self, client: JobClient, fields: Fields, options: ExecutorOptions, jobs: CallJobs) -> None:
        super().__init__()
        self._client, self._fields, self._options, self._jobs = client, fields, options, jobs
        self._initializer = PackedCall.of(options.initializer, options.initargs, {}) if options.initializer else None
        self._workers: dict[Worker, threading.Thread] = {}
        self._detached: set[Worker] = set()
        self._thread: threading.Thread | None = None
        self._limit = options.max_workers or 1
        self._needed_at = self._asked_at = self._paused_until = 0.0
        self._has_served = self._has_warned = self._is_asking = False
        self.is_used = True

    def add(self, call: PoolCall[Any]) -> None:
        with self.changed:
            if not self.is_used:
                self._jobs.add([call])
                return
            super().add(call)
            self._start_thread()

    def is_running(self, call: PoolCall[Any]) -> bool:
        return call in self.running

    def withdraw(self, call: PoolCall[Any]) -> bool:
        """Ensures that a call will not run. Returns False if it is too late."""
        with self.changed:
            if call.holder is self:
                self.waiting.pop(call, None)
                return call not in self.running
        return call.holder.withdraw(call)

    def close(self) -> None:
        """Makes the workers exit once no call is waiting."""
        self.is_closed = True
        self.wake_all()

    def cancel_pending(self, calls: list[PoolCall[Any]]) -> None:
        # As in the standard executors, a call that finds a free worker runs even if shutdown follows directly.
        deadline = time.monotonic() + WARN_SECONDS
        while calls[0] in self.waiting and not (self.running or self._stuck()) and time.monotonic() < deadline:
            time.sleep(TICK_SECONDS / 20)
        self.is_cancelling = True
        for call in reversed(calls):
            call.cancel()
        self.wake_all()

    def terminate(self) -> None:
        """Cancels all calls, and the jobs of the workers that are running one."""
        with self.changed:
            self.is_cancelling = True
            calls, workers = [*self.take_all(), *self.running], list(self._workers)
            for worker in workers:
                worker.dismiss()
            busy = [worker.job for worker in workers if worker.calls and worker.job is not None]
        for call in calls:
            Call.cancel(call)
        for job in busy:
            job.cancel()
        self.join()

    def join(self) -> None:
        """Waits for the workers of a closed pool to exit, unless the caller is a callback of one of their calls."""
        with self.changed:
            if threading.current_thread() not in (self._thread, *self._workers.values()):
                self.changed.notify_all()
                self.changed.wait_for(lambda: not self._workers, JOIN_SECONDS)

    # -- the pool's thread -------------------------------------------------------------------------------------------

    def _start_thread(self) -> None:
        if self._thread is None:
            self._thread = threading.Thread(target=self._run, name="p2p-executor", daemon=False)
            self._thread.start()

    def _run(self) -> None:
        exit_by = None
        while True:
            is_exiting = not threading.main_thread().is_alive()
            if self.broken is not None:
                for call in self.take_all():
                    call.fail(self.broken())
            if is_exiting:
                self._prepare_exit()
            with self.changed:
                if not self.is_used or (is_exiting and self._options.max_workers is None):
                    self._jobs.add(self.take_all())
                if is_exiting and not self.waiting:
                    exit_by = exit_by or time.monotonic() + WARN_SECONDS
                if not self.waiting and (
                    self._workers.keys() <= self._detached or time.monotonic() > (exit_by or 1e99)
                ):
                    self._thread = None
                    return
                self._scale()
                self.changed.wait(TICK_SECONDS)
            self._report_queued()

    def _prepare_exit(self) -> None:
        self.close()
        for worker in [other for other in self._workers.copy() if other.calls and other not in self._detached]:
            if not self.waiting and worker.session.tell(wire.DETACH):
                self._detached.add(worker)

    def _scale(self) -> None:
        """Requires `changed`."""
        now, workers = time.monotonic(), [worker for worker in self._workers if not worker.is_leaving]
        starting = [worker for worker in workers if not worker.is_ready and not worker.calls]
        free = sum(worker.is_ready and worker.session.is_connected and not worker.calls for worker in workers)
        self._has_served |= any(worker.is_ready for worker in workers)
        if self.waiting:
            self._needed_at = now
            room = min(self._limit - len(self._workers), MOST_QUEUED - sum(worker.is_queued for worker in starting))
            for _ in range(min(len(self.waiting) - free - len(starting), room) if now >= self._paused_until else 0):
                self._add_worker()
        elif self.is_closed or now - self._needed_at > QUEUED_SECONDS:
            for worker in starting:
                if self.is_closed or worker.is_queued:
                    worker.dismiss()
        if now - self._asked_at > CONTENTION_SECONDS and not self._is_asking:
            self._asked_at, self._is_asking = now, True
            threading.Thread(target=self._ask_cluster, args=(workers,), name="p2p-executor", daemon=True).start()

    def _ask_cluster(self, workers: list[Worker]) -> None:
        """Updates the limit and `is_contended`. It has its own thread, because the cluster may be unreachable."""
        try:
            if self._options.max_workers is None:
                self._limit = min(self._client.places(self._client.requires(self._fields)), MOST_WORKERS)
                self.wake_all()
            ready = [worker.job.record for worker in workers if worker.job is not None and worker.is_ready]
            queued = [worker.job.id for worker in workers if worker.job is not None and worker.is_queued]
            nodes = {record["worker"] for record in ready}
            self.is_contended = bool(ready) and is_contended(self._client.connection, ready[0], nodes, queued)
        except Exception as error:  # the workers report such errors
            log.debug("cannot read the state of the cluster: %s", error)
        finally:
            self._is_asking = False

    def _stuck(self, seconds: float = QUEUED_SECONDS) -> Worker | None:
        """The oldest worker, if all workers are in the queue and it has been there for this long."""
        workers = [worker for worker in self._workers.copy() if not worker.is_leaving]
        if (
            workers
            and all(worker.is_queued for worker in workers)
            and time.monotonic() - workers[0].created_at > seconds
        ):
            return workers[0]
        return None

    def _report_queued(self) -> None:
        """While no worker runs, the `job` of a waiting call is the one that it waits for."""
        if (worker := self._stuck()) is None or worker.job is None:
            return
        with self.changed:
            for call in reversed(self.waiting):
                if call.job == worker.job.id:
                    break
                call.job = worker.job.id
        why = worker.job.record.get("why_pending")
        if why and self.waiting and not self._has_warned and self._stuck(WARN_SECONDS):
            self._has_warned = True
            log.warning("the executor's calls wait for job %s to start: %s", worker.job.id, why)

    # -- the workers' threads ----------------------------------------------------------------------------------------

    def _add_worker(self) -> None:
        folder = next(iter(self.waiting)).folder
        worker = Worker(self._client, self._fields, self._options, self._initializer, self, folder)
        thread = threading.Thread(target=self._run_worker, args=(worker,), name="p2p-worker", daemon=True)
        self._workers[worker] = thread
        self.workers = len(self._workers)
        thread.start()

    def _run_worker(self, worker: Worker) -> None:
        try:
            worker.run()
        except Unsupported as error:
            self._fall_back(str(error))
        except Exception as error:
            self._on_failure(worker, error)
        finally:
            with self.changed:
                del self._workers[worker]
                self.workers = len(self._workers)
                self.changed.notify_all()
                if self.waiting:
                    self._start_thread()

    def _fall_back(self, why: str) -> None:
        with self.changed:
            was_used, self.is_used = self.is_used, False
            for worker in self._workers:
                worker.dismiss()
            self._jobs.add(self.take_all())
        if was_used:
            log.warning("the executor submits its calls as jobs, without warm workers, because %s", why)

    def _on_failure(self, failed: Worker, error: Exception) -> None:
        """Fails the waiting calls, unless another worker can run them."""
        with self.changed:
            others = [worker for worker in self._workers if not worker.is_leaving and worker is not failed]
            failed.is_leaving = True
            can_continue = any(worker.is_ready for worker in others) or (self._has_served and is_transient(error))
            calls = [] if can_continue else self.take_all()
            if can_continue:
                self._paused_until = time.monotonic() + PAUSE_SECONDS
        if can_continue and self.waiting:
            log.warning("a worker of the executor could not start: %s", error)
        for call in calls:
            call.job = failed.job.id if failed.job is not None else ""
            call.fail(error)


def is_contended(
    connection: Connection, worker: AnyRecord, nodes: Collection[str | None], queued: Collection[str]
) -> bool:
    """Whether a job of at least the priority of `worker`, which is a job record, could use what the workers on `nodes`
    hold. `queued` are the pool's own pending jobs."""
    try:
        rows = connection.get("/work_queue/reasons?minutes=1")["pending"]
        reasons = [(row, received.why_pending(row, "why")) for row in rows]
        for row, reason in [(row, reason) for row, reason in reasons if reason.code == pending.BUSY][:MOST_REASONS]:
            if row["next"] in queued:
                if row["jobs"] > len(queued):  # other jobs have the same requirements
                    return True
            elif worker["requires"].get("gpus") or reason.lacks & _NOT_GPUS:
                job = get_record(connection.get, row["next"])
                if job["priority"] >= worker["priority"] and job["requires"].get("node") in (None, *nodes):
                    return True
    except CoordinationError:
        pass  # the pool asks again soon
    return False
