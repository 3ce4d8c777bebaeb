"""One worker of a pool: a thread that submits a job, passes calls to it, and handles its loss.

A broken connection is reopened for as long as the attempt runs. Only the job's record decides that the attempt is over,
and whether that counts as a failed attempt of the running call. Preemption and drains therefore do not count.
"""

from __future__ import annotations

import logging
import threading
import time
from collections import deque
from functools import partial
from typing import Any

from coordination.jobs.received import AnyRecord
from coordination.scheduling.cuda_oom import is_cuda_oom
from coordination.scheduling.gpu_uuids import is_unparsed_uuid
from p2p.client.calls import CallBroken, PackedCall, RemoteTraceback
from p2p.client.fields import Fields
from p2p.client.futures import JobCrashed, JobFailed, value_in_job
from p2p.client.pinned_folder import ExecutorFolder
from p2p.client.pool_call import ExecutorOptions, PoolCall
from p2p.client.protocol import JobClient, Record
from p2p.client.returning.returned_files import Download, JobCopy
from p2p.client.run_calls import FILES, NO_MODULE, NOT_RETURNED, RAISED
from p2p.client.warm import wire
from p2p.client.warm.backlog import CallBacklog
from p2p.client.warm.channel import Broken, NotSent
from p2p.client.warm.session import PING_SECONDS, WorkerSession
from p2p.client.warm.worker_job import EXIT_SECONDS, Unsupported, WorkerJob
from p2p.transfer.sending.omitted import covers

IDLE_SECONDS = 30.0
CONTENDED_IDLE_SECONDS = 2.0
TURN_SECONDS = 60.0  # while other jobs wait, a busy worker exits after this time, or ten times its start-up if longer
MOST_CALLS = 256  # in a batch
POLL_SECONDS = (0.02, 1.0)  # the shortest and longest pause while the job is not reachable


class Worker:
    """`run` is the body of its thread. The pool reads the public attributes."""

    def __init__(
        self,
        client: JobClient,
        fields: Fields,
        options: ExecutorOptions,
        initializer: PackedCall | None,
        backlog: CallBacklog,
        folder: ExecutorFolder,
    ) -> None:
        self._client, self._fields, self._options = client, fields, options
        self._initializer, self._backlog = initializer, backlog
        self._folder = folder  # of the latest calls that it was meant for
        self._copy: JobCopy | None = None
        self.job: WorkerJob | None = None
        self.session = WorkerSession()
        self.calls: deque[PoolCall[Any]] = deque()  # of the current batch, without an outcome
        self.created_at = time.monotonic()
        self.is_ready = False  # its initializer has returned in the current attempt
        self.is_leaving = False  # it takes no further calls
        self._wake = threading.Event()
        self._batch_size, self._folder_checked, self._turn_ends_at = 1, backlog.added, 0.0
        self._last: Record | None = None  # the outcome of `calls[0]`, if it waits for the job to finish

    @property
    def is_queued(self) -> bool:
        return self.job is None or self.job.record["state"] in ("waiting", "pending")

    def dismiss(self) -> None:
        """Makes the worker exit after its current batch."""
        self.is_leaving = True
        self._wake.set()

    def run(self) -> None:
        """Raises an exception if the worker could not start, and Unsupported."""
        version = self._client.folder_version(self._fields, self._folder)
        job = self.job = WorkerJob(self._client, self._fields, self._options, version, self._is_wanted)
        try:
            while self._run_attempt(job):
                self.is_ready, self._last, self.session = False, None, WorkerSession()
        finally:
            self.is_leaving = True
            self.session.disconnect()
            self._put_back()
            job.cancel()

    def _is_wanted(self) -> bool:
        return not self.is_leaving or any(not call.done() for call in self.calls.copy())

    def _run_attempt(self, job: WorkerJob) -> bool:
        """Returns whether the job's next attempt is needed."""
        since, failed = time.monotonic(), job.record["failed_attempts"]
        while self._is_wanted() and job.refresh()["state"] != "running" and not job.is_finished:
            self._pause(since)
        attempt, failed = job.record["attempt"], failed if job.is_finished else job.record["failed_attempts"]
        since = time.monotonic()
        while self._is_wanted() and (job.record["state"], job.record["attempt"]) == ("running", attempt):
            with self._backlog.connecting.setdefault(job.record["worker"] or "", threading.Lock()):
                channel = job.connect(attempt) if self._is_wanted() else None
            if channel is not None:
                try:
                    self._serve(job, has_batch=self.session.resume(channel))
                except Broken:
                    since = time.monotonic()
                self.session.disconnect()
            self._pause(since)
            job.refresh()
        return self._is_wanted() and self._after_attempt(job, has_failed=job.record["failed_attempts"] > failed)

    def _pause(self, since: float) -> None:
        self._wake.wait(min(max((time.monotonic() - since) / 10, POLL_SECONDS[0]), POLL_SECONDS[1]))
        self._wake.clear()

    # -- while the attempt runs --------------------------------------------------------------------------------------

    def _serve(self, job: WorkerJob, *, has_batch: bool) -> None:
        if not self.is_ready:
            self._initialize(job)
            has_batch = False
        if self.calls and self._last is None and not has_batch:
            self._send_batch()
        while self._last is None and (self.calls or self._next_batch(job)):
            self._receive_batch(job)
        self.session.send(wire.STOP, 0 if self._last is None else self._exit_code(job, self._last))
        job.refresh(EXIT_SECONDS)

    def _initialize(self, job: WorkerJob) -> None:
        started_at, self._copy = time.monotonic(), JobCopy(job.folder, job.id)
        if self._initializer is not None:
            function, arguments, named = self._initializer
            self.session.send(wire.INITIALIZER, (function.pickled, arguments, named))
            self.session.run([None])
            if wire.OF_INITIALIZER in (outcome := next(self.session.messages())[1]):
                self._break(job, outcome)
        self._turn_ends_at = time.monotonic() + max(TURN_SECONDS, 10 * (time.monotonic() - started_at))
        self.is_ready = True

    def _break(self, job: WorkerJob, outcome: Record) -> None:
        def error() -> Exception:
            broken = CallBroken(f"the initializer failed in job {job.id}: {outcome['raised']}")
            broken.__cause__ = RemoteTraceback(outcome["traceback"])
            return broken

        if self._backlog.broken is None:  # the standard executors use this logger
            logging.getLogger("concurrent.futures").critical("Exception in initializer:\n%s", outcome["traceback"])
        self._backlog.broken, self.is_leaving = error, True
        self._put_back()
        self._backlog.wake_all()

    def _next_batch(self, job: WorkerJob) -> bool:
        """Waits for calls and sends them. Returns False if the worker should exit instead."""
        backlog, idle_since = self._backlog, time.monotonic()
        while True:
            with backlog.changed:
                left = idle_since + self._idle_seconds() - time.monotonic()
                self.is_leaving |= backlog.is_contended and bool(backlog.waiting) and idle_since > self._turn_ends_at
                self.is_leaving |= not backlog.waiting and (left <= 0 or backlog.is_closed)
                if self.is_leaving or backlog.broken is not None:
                    self.is_leaving = True
                    backlog.wake_all()
                    return False
                self.calls.extend(backlog.take(self._batch_size, job.id))
                if not self.calls:
                    self._wake.clear()
                    backlog.idle.append(self._wake)
            if not self.calls:
                self._wait_for_calls(min(left, PING_SECONDS / 2))
            elif self._has_current_folder(job):
                self._send_batch()
                return True
            else:
                self.is_leaving = True
                self._put_back()

    def _idle_seconds(self) -> float:
        if self._options.idle_seconds is not None:
            return self._options.idle_seconds
        return CONTENDED_IDLE_SECONDS if self._backlog.is_contended else IDLE_SECONDS

    def _wait_for_calls(self, seconds: float) -> None:
        is_woken = self._wake.wait(seconds)
        with self._backlog.changed:
            if self._wake in self._backlog.idle:
                self._backlog.idle.remove(self._wake)
        if not is_woken:
            self.session.keep_alive()

    def _has_current_folder(self, job: WorkerJob) -> bool:
        """Whether a worker that was submitted now for this batch would start in the same version of the directory."""
        if (self._folder_checked, self._folder) == (checked := (self._backlog.added, self.calls[0].folder)):
            return True
        self._folder_checked, self._folder = checked
        version = self._client.folder_version(self._fields, self._folder)
        start = self._client.in_folder(version.fields)
        is_same = all(start.get(name) == job.start.get(name) for name in ("working_dir", "env_files", "cwd"))
        return is_same and version.top == job.folder.top

    def _send_batch(self) -> None:
        try:
            self.session.run([call.packed for call in self.calls])
        except NotSent:
            self._put_back()
            raise

    def _receive_batch(self, job: WorkerJob) -> None:
        """Batches grow while they finish quickly, so that short calls do not each wait for the network."""
        if len(self.calls) == self._batch_size:
            self._batch_size = min(2 * self._batch_size, MOST_CALLS)
        for kind, value in self.session.messages():
            if kind == wire.OUTCOME and FILES in value:  # now, because the worker may have to exit first
                value[FILES] = Download(value[FILES], self.session.read)
            if kind == wire.RETURNED:
                self._backlog.put_back([self.calls.pop() for _ in range(value)][::-1])
                self._batch_size = len(self.calls)
            elif wire.OF_INITIALIZER in value:
                self._break(job, value)
            elif wire.LEFT_FILES in value or self._exit_code(job, value):
                self._last = value
            else:
                self._settle(value, {})
            if not self.calls or self._last is not None:
                return

    def _exit_code(self, job: WorkerJob, outcome: Record) -> int:
        """Not 0 if an exception has to fail the job, so that the cluster retries the call on a node with the module or
        with a larger GPU or GPU indexes, or explains which file was not uploaded."""
        if "raised" not in outcome:
            return 0
        traceback = outcome["traceback"]
        if job.record["requires"].get("gpus") and (is_cuda_oom(traceback) or is_unparsed_uuid(traceback)):
            return RAISED
        if self._backlog.has_failed_job:
            return RAISED if wire.LEFT_FILES in outcome else 0
        if outcome["lacks_module"]:
            return NO_MODULE
        return RAISED if wire.LEFT_FILES in outcome or _misses_ignored_file(outcome["raised"], job.start) else 0

    def _settle(self, outcome: Record, record: AnyRecord) -> None:
        assert self._copy is not None
        if FILES in outcome and not self.calls[0].done() and (problem := self._copy.apply(outcome.pop(FILES))):
            outcome[NOT_RETURNED] = problem
        find = partial(value_in_job, outcome, {**record, "result": {}}, as_pool=True)
        self._pop().settle(find)

    def _pop(self) -> PoolCall[Any]:
        with self._backlog.changed:
            self._backlog.running.discard(self.calls[0])
            return self.calls.popleft()

    def _put_back(self, keep: int = 0) -> None:
        calls = [self.calls.pop() for _ in range(len(self.calls) - keep)][::-1]
        self._backlog.put_back(calls, has_started=not keep)

    # -- afterwards --------------------------------------------------------------------------------------------------

    def _after_attempt(self, job: WorkerJob, *, has_failed: bool) -> bool:
        """Decides what becomes of the call that was running. Returns whether to wait for the next attempt."""
        record, state = job.record, job.record["state"]
        if not self.calls:
            if self.is_ready or not job.is_finished:
                return not self.is_ready
            if state == "completed":
                raise Unsupported(f"the program could not connect to job {job.id}")
            raise JobCrashed(record) if state == "failed" and record["attempt"] else JobFailed(record)
        self._put_back(keep=1)
        call = self.calls[0]
        call.failed_attempts += has_failed
        is_final = state == "failed" and record["failed_attempts"] < record["max_attempts"]
        if self._last is not None and (job.is_finished or call.failed_attempts >= record["max_attempts"]):
            self._backlog.has_failed_job |= state == "failed"
            self._settle(self._last, record)
        elif state in ("cancelled", "gone"):
            self._pop().fail(JobFailed(record))
        elif is_final or call.failed_attempts >= record["max_attempts"]:
            self._pop().fail(_crashed(record, call.failed_attempts))
        return bool(self.calls) and not job.is_finished and (self._last is not None or self._needs_same_job(record))

    def _needs_same_job(self, record: AnyRecord) -> bool:
        """Whether the call needs what only the job's next attempt has. Otherwise any worker can take it immediately."""
        has_backoff = self._client.job_fields(self._fields).get("retry_backoff_seconds")
        return bool(has_backoff or record.get("checkpoint") is not None or record.get("checkpoints"))


def _crashed(record: AnyRecord, attempts: int) -> JobCrashed:
    error = JobCrashed({**record, "state": "failed"})
    error.add_note(
        f"The call has lost its worker {'once' if attempts <= 1 else f'{attempts} times'} (see max_attempts)."
    )
    return error


def _misses_ignored_file(raised: str, start: Record) -> bool:
    if not raised.startswith("FileNotFoundError"):
        return False
    path = raised.rpartition(": ")[2].strip("'\"").removeprefix("./")
    path = f"{start['cwd']}/{path}" if "cwd" in start else path
    return any(covers(pattern, path) for patterns in start.get("not_sent", {}).values() for pattern in patterns)
