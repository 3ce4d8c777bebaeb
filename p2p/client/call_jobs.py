"""Runs an executor's calls as durable jobs, where warm workers cannot be used.

Calls that are submitted in quick succession are sent together, and share jobs if there are many, so a thousand short
calls do not start a thousand processes. A call is either *waiting* here or *sent* as part of a job. It counts as
running, and cannot be cancelled, once its job has started.

There are two locks. `_changed` guards the collections. `_requests` is held, and taken first, while jobs are submitted
or cancelled, so that its holder never sees a call halfway between the two states. A future is never completed or
cancelled while either lock is held, because its callbacks may use the executor.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures.process import BrokenProcessPool
from functools import partial
from http import HTTPStatus
from itertools import islice, takewhile
from typing import Any
from weakref import WeakSet

from coordination.errors import Refused
from coordination.jobs.received import AnyRecord
from p2p.client.calls import ROUNDS, Function, PackedCall, dumps, name_of, split
from p2p.client.fields import Fields
from p2p.client.futures import Call, settle, take_finished
from p2p.client.pinned_folder import FolderVersion
from p2p.client.pool_call import ExecutorOptions, PoolCall
from p2p.client.protocol import JobClient

Calls = dict[PoolCall[Any], PackedCall]
GATHER_SECONDS = 0.005  # waiting calls are sent when no further call arrives within this time
MOST_GATHER_SECONDS = 1.0
START_SECONDS = 2.0  # a node with free capacity starts a job within this time
MOST_JOBS = 500  # per array: the later members of a larger one cannot be cancelled before the cluster creates them
WITHDRAWN = "one of its calls was cancelled"


class CallJobs:
    """Thread-safe."""

    def __init__(self, client: JobClient, fields: Fields, options: ExecutorOptions) -> None:
        self._client, self._fields, self._options, self._limit = client, fields, options, options.max_workers
        self._changed, self._requests = threading.Condition(), threading.Lock()
        self._waiting: Calls = {}
        self._sent: dict[str, Calls] = {}  # by job
        self._functions: dict[Function, Function] = {}  # of the waiting calls, so that equal ones are sent once
        self._withdrawn: WeakSet[Call[Any]] = WeakSet()
        self._has_sender = self._is_cancelling = False
        self._sent_at = 0.0

    def add(self, calls: Iterable[PoolCall[Any]]) -> None:
        with self._changed:
            for call in calls:
                call.holder, call.job = self, ""
                if (packed := call.packed) is not None:
                    function = packed.function if call.function is None else self._initializing(call.function)
                    self._enqueue({call: packed._replace(function=self._functions.setdefault(function, function))})

    def _initializing(self, function: Callable[..., Any]) -> Function:
        """A function that runs the initializer before its first call. One pickle makes both share their globals."""
        initializer, initargs, is_done = self._options.initializer, self._options.initargs, list[bool]()

        def call(*arguments: Any, **named: Any) -> Any:
            if initializer is not None and not is_done:
                try:
                    initializer(*initargs)
                except Exception as error:
                    raise BrokenProcessPool(f"the initializer failed: {error!r}") from error
                is_done.append(True)
            return function(*arguments, **named)

        return Function(name_of(function), dumps(call))

    def is_running(self, call: Call[Any]) -> bool:
        return bool(job := call.job) and self._client.has_started(job)

    def flush(self) -> None:
        """Sends the waiting calls now, as far as `max_workers` allows."""
        if self._waiting:
            self._send()

    def terminate(self) -> None:
        """Forgets all calls, and cancels their jobs."""
        with self._requests, self._changed:
            jobs = {job.partition(".")[0] for job in self._sent}
            calls = [call for calls in (self._waiting, *self._sent.values()) for call in calls]
            self._waiting, self._sent = {}, {}
            self._changed.notify_all()
        for call in calls:
            Call.cancel(call)
        for job in jobs:
            self._client.cancel(job)

    # -- sending -----------------------------------------------------------------------------------------------------

    def _enqueue(self, calls: Calls) -> None:
        """Requires `_changed`. The thread is not a daemon, so a program sends all of its calls before it exits."""
        self._waiting |= calls
        if self._waiting and not self._has_sender:
            threading.Thread(target=self._run, name="p2p-executor", daemon=False).start()
            self._has_sender = True

    def _run(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: not self._waiting or self._free_workers())
                count, deadline = 0, time.monotonic() + MOST_GATHER_SECONDS
                while len(self._waiting) > count and time.monotonic() < deadline:
                    count = len(self._waiting)
                    self._changed.wait(GATHER_SECONDS)
                if not self._waiting:
                    self._functions.clear()
                    self._has_sender = False
                    return
            self._send()

    def _free_workers(self) -> int:
        """How many jobs may be sent now."""
        if self._is_cancelling:
            return 0
        return MOST_JOBS if self._limit is None else min(self._limit - len(self._sent), MOST_JOBS)

    def _send(self) -> None:
        """Sends one batch of waiting calls. If that fails, all waiting calls fail."""
        batch: Calls = {}
        try:
            with self._changed:
                if (first := next(iter(self._waiting), None)) is None:
                    return
            folder = self._client.folder_version(self._fields, first.folder, follows=True)
            most_jobs = self._most_jobs()
            with self._requests:
                with self._changed:
                    count = sum(1 for _ in takewhile(lambda call: call.folder is first.folder, self._waiting))
                    fewest = -(-count // (self._options.max_tasks_per_child or count or 1))
                    jobs = max(min(count, most_jobs or count), fewest)
                    sent_now = min(jobs, self._free_workers())
                    batch = dict(islice(self._waiting.items(), count * sent_now // max(jobs, 1)))
                    for call in batch:
                        del self._waiting[call]
                    self._changed.notify_all()
                if batch:
                    self._submit_jobs([dict(part) for part in split(list(batch.items()), sent_now)], folder)
        except Exception as error:
            for call in (*batch, *self._take_waiting()):
                call.fail(error)

    def _most_jobs(self) -> int | None:
        """How many jobs the waiting calls are spread over. None means one job for each call."""
        wanted = self._client.requires(self._fields)
        if wanted.get("gpus"):
            return None
        if self._limit:
            return ROUNDS * self._limit
        return max(2 * self._client.places(wanted), ROUNDS * self._client.places({}))

    def _submit_jobs(self, members: list[Calls], folder: FolderVersion) -> None:
        is_array = len(members) > 1 or len(members[0]) > 1
        packed = [list(calls.values()) for calls in members]
        id = self._client.send(packed, folder, self._fields, array=is_array, returns_files=True)["id"]
        jobs = {f"{id}.{index}" if is_array else id: calls for index, calls in enumerate(members)}
        for job, calls in jobs.items():
            for call in calls:
                call.job = job
        with self._changed:
            self._sent |= jobs
            self._sent_at = time.monotonic()
        self._client.watcher.add(id, partial(self._ended, set(jobs), folder))

    def _ended(self, jobs: set[str], folder: FolderVersion, record: AnyRecord) -> bool:
        for job, finished in take_finished(jobs, record, self._client):
            if finished.get("reason") == WITHDRAWN:
                with self._requests:  # `withdraw` does this too, unless the response to its request was lost
                    self._requeue(job)
            settle(list(self._take_sent(job)), finished, self._client, folder)
        return not jobs

    def _take_sent(self, job: str) -> Calls:
        with self._changed:
            self._changed.notify_all()
            return self._sent.pop(job, {})

    def _take_waiting(self) -> Calls:
        with self._changed:
            self._changed.notify_all()
            calls, self._waiting = self._waiting, {}
            return calls

    # -- cancelling --------------------------------------------------------------------------------------------------

    def cancel_pending(self, calls: list[PoolCall[Any]]) -> None:
        self._is_cancelling = True
        try:
            # As in the standard executors, a call that finds a free worker runs even if shutdown follows directly.
            while time.monotonic() < self._sent_at + START_SECONDS and not (calls[0].done() or calls[0].running()):
                time.sleep(GATHER_SECONDS)
            for call in calls:
                call.cancel()
        finally:
            with self._changed:
                self._is_cancelling = False
                self._changed.notify_all()

    def withdraw(self, call: PoolCall[Any]) -> bool:
        """Ensures that a call will not run; returns False if it is too late. The other calls of its job are resent."""
        if self._unqueue(call):
            return True
        with self._requests:
            job = call.job
            if job in self._sent and not self._client.has_started(job, fresh=True):
                for cancelled in self._cancel_job(job):
                    self._requeue(cancelled)
            return self._unqueue(call)

    def _cancel_job(self, job: str) -> list[str]:
        """Returns the jobs that were cancelled."""
        try:
            return [job] if self._client.cancel(job, WITHDRAWN) else []
        except Refused as error:
            if error.status != HTTPStatus.NOT_FOUND:
                raise
        array = job.partition(".")[0]  # an array that waits for `depends_on` has no members yet
        self._client.cancel(array, WITHDRAWN)
        return [sent_id for sent_id in list(self._sent) if sent_id.startswith(f"{array}.")]

    def _unqueue(self, call: PoolCall[Any]) -> bool:
        with self._changed:
            was_waiting = self._waiting.pop(call, None) is not None
            self._withdrawn.update([call] if was_waiting else [])
            self._changed.notify_all()
            return call in self._withdrawn

    def _requeue(self, job: str) -> None:
        with self._changed:
            calls = self._take_sent(job)
            for call in calls:
                call.job = ""
            self._enqueue(calls)
