"""A `concurrent.futures.Executor` whose calls run on the cluster. It behaves like `ProcessPoolExecutor`.

Calls go to warm workers (`p2p.client.warm`). They are submitted as jobs instead (`call_jobs`) if the executor has a
field that applies to a job as a whole, if workers cannot be reached, or if the program exits before they start.
"""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable
from concurrent import futures
from contextlib import suppress
from typing import Any, TypeVar

from coordination.jobs.values import kept_paths
from p2p.client.call_jobs import CallJobs
from p2p.client.calls import PackedCall
from p2p.client.fields import Fields
from p2p.client.futures import Call
from p2p.client.pinned_folder import ExecutorFolder
from p2p.client.pool_call import ExecutorOptions, PoolCall
from p2p.client.protocol import JobClient
from p2p.client.warm.pool import WarmPool

T = TypeVar("T")
# On a worker, these fields would apply to all of its calls together.
PER_JOB = ("outputs", "publish", "cache", "unique_key", "notify", "metrics", "not_before", "stop_early", "grid")


class Executor(futures.Executor):
    """A replacement for `ProcessPoolExecutor`, created by `Client.executor`. Arguments and results pass through this
    program, and there is no object store. The files that a call writes come back before its result.

    Workers are jobs named ``executor worker``, whose number grows with the waiting calls. While a job of the same or a
    higher priority waits for its resources, a worker exits between two calls once it has worked for a minute, or for
    ten times as long as its initializer took. Its replacement joins the end of the queue. Calls take the route of
    ``p2pctl jobs port-forward``, and a worker accepts them only from its own executor.

    A future's `job` is the id of its worker. It is empty until a worker takes the call, or names the queued worker
    while none can start. ``client.logs(future.job)`` has what the call printed, and ``client.cancel(future.job)`` stops
    the worker, whose running call raises `JobFailed`. A worker exits after a call that writes to ``$P2P_OUTPUT_DIR`` or
    ``$P2P_CHECKPOINT_DIR``, so that ``client.fetch(future.job, …)`` finds that call's files.

    After a failure, a call may run more than once:

    - If a node restarts or the leader dies, the call continues, and the client reconnects.
    - If the worker is preempted or drained, the call runs again without using an attempt.
    - If the worker crashes, its host is lost or the call exceeds `timeout_seconds`, the call runs again. After
      `max_attempts`, its future raises a subclass of `BrokenProcessPool`. Short calls are sent in batches, so others of
      its batch may be repeated too, even with ``max_attempts=1``.
    - If this program is disconnected or suspended for more than a minute, the workers exit, and their calls run again
      when it is back. If it is killed, the calls are lost.

    If this program exits without waiting, a running call finishes and becomes the result of its job, and waiting calls
    are submitted as jobs. With `max_workers`, the program exits only when all calls have started.
    """

    def __init__(self, client: JobClient, fields: Fields, options: ExecutorOptions, *, warm: bool = True) -> None:
        _check(options)
        self._client, self._fields, self._options = client, fields, options
        self._jobs = CallJobs(client, fields, options)
        self._pool = WarmPool(client, fields, options, self._jobs)
        self._pool.is_used = warm and _suits_workers(client.job_fields(fields))
        self._lock = threading.Lock()
        self._unfinished: dict[Any, None] = {}  # in the order of submission
        self._folder: ExecutorFolder | None = None  # of the next call
        self._closed = False
        weakref.finalize(self, self._pool.close)

    @property
    def width(self) -> int:
        """`max_workers`, or else how many calls an idle cluster could run concurrently. Dask uses it in
        ``dask.compute(…, scheduler=pool)``.
        """
        return self._options.max_workers or self._client.places(self._client.requires(self._fields))

    _max_workers = width  # Dask reads this attribute of the standard executors

    @property
    def _broken(self) -> bool:
        """As in the standard executors."""
        return self._pool.broken is not None

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Call[T]:
        """Returns a future for the call, which can be cancelled until a worker has it. The call is pickled immediately.
        If that fails, its future has the exception. If the call or its result cannot be unpickled, its future raises a
        subclass of `BrokenProcessPool`, but the executor remains usable.
        """
        call, unfinished = PoolCall[T](self._client, self._pool, self._current_folder()), self._unfinished
        try:
            call.packed = PackedCall.of(fn, args, kwargs)
            call.function = fn if self._options.initializer else None
        except Exception as error:
            call.fail(error)
        call.add_done_callback(lambda done: unfinished.pop(done, None))
        with self._lock:
            if self._pool.broken is not None:
                raise self._pool.broken()
            if self._closed or not threading.main_thread().is_alive():
                raise RuntimeError(
                    f"cannot schedule new futures after {'' if self._closed else 'interpreter '}shutdown"
                )
            if not call.done():
                unfinished[call] = None
                self._pool.add(call)
        return call

    def _current_folder(self) -> ExecutorFolder:
        """A new one is uploaded now, so that the call cannot get a module that the program reloads afterwards."""
        if (folder := self._folder) is None or folder.is_outdated():
            folder = self._folder = ExecutorFolder()
            with suppress(Exception):  # the job of the call tries again, and reports the error in its future
                if not self._closed:
                    self._client.folder_version(self._fields, folder)
        return folder

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """See PEP 3148. Without `wait`, the calls continue and their futures receive the results."""
        calls = self._close()
        self._jobs.flush()
        if calls and cancel_futures:
            (self._pool if self._pool.is_used else self._jobs).cancel_pending(calls)
        if wait:
            futures.wait(calls)
            self._pool.join()

    def start_run(self) -> None:
        """Gives later calls the files that a new executor would get."""
        self._folder = None

    def terminate_workers(self) -> None:
        """Shuts down and cancels all calls, including running ones."""
        self._close()
        self._pool.terminate()
        self._jobs.terminate()

    def _close(self) -> list[PoolCall[Any]]:
        """Returns the unfinished calls."""
        with self._lock:
            self._closed = True
        self._pool.close()
        return list(self._unfinished.copy())


def _check(options: ExecutorOptions) -> None:
    if options.max_workers is not None and options.max_workers <= 0:
        raise ValueError("max_workers must be greater than 0")
    if options.initializer is not None and not callable(options.initializer):
        raise TypeError("initializer must be a callable")
    if not isinstance(options.max_tasks_per_child, int | None):
        raise TypeError("max_tasks_per_child must be an integer")
    if options.max_tasks_per_child is not None and options.max_tasks_per_child <= 0:
        raise ValueError("max_tasks_per_child must be >= 1")
    if options.idle_seconds is not None and not options.idle_seconds >= 0:
        raise ValueError("idle_seconds must not be negative")


def _suits_workers(job: dict[str, Any]) -> bool:
    job = {**job, "outputs": [path for path in job.get("outputs", ()) if path != kept_paths.NONE]}
    return job.get("nodes", 1) == 1 and job.get("no_retry_exit_codes") is None and not any(map(job.get, PER_JOB))
