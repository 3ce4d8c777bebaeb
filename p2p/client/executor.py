"""A `concurrent.futures.Executor` whose calls run on the cluster. It behaves like `ProcessPoolExecutor`.

Calls go to warm workers (`p2p.client.warm`). They are submitted as jobs instead (`call_jobs`) if the executor has a
field that applies to a job as a whole, if workers cannot be reached, or if the program exits before they start.
"""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable
from concurrent import futures
from typing import Any, TypeVar

from p2p.client.call_jobs import CallJobs
from p2p.client.calls import PackedCall
from p2p.client.fields import Fields
from p2p.client.futures import Call
from p2p.client.pool_call import Options, PoolCall
from p2p.client.protocol import JobClient
from p2p.client.warm.pool import Pool

T = TypeVar("T")
# On a worker, these fields would apply to all of its calls together.
PER_JOB = ("outputs", "publish", "cache", "unique_key", "notify", "metrics", "not_before", "stop_early", "grid")


class Executor(futures.Executor):
    """Created by `Client.executor`."""

    def __init__(self, client: JobClient, fields: Fields, options: Options, *, warm: bool = True) -> None:
        _check(options)
        self._client, self._fields, self._options = client, fields, options
        self._jobs = CallJobs(client, fields, options)
        self._pool = Pool(client, fields, options, self._jobs)
        self._pool.is_used = warm and _suits_workers(client.job_fields(fields))
        self._lock = threading.Lock()
        self._unfinished: dict[Any, None] = {}  # in the order of submission
        self._closed = False
        weakref.finalize(self, self._pool.close)

    @property
    def width(self) -> int:
        """`max_workers`, or else how many calls an idle cluster could run concurrently."""
        return self._options.max_workers or self._client.places(self._client.requires(self._fields))

    _max_workers = width  # Dask reads this attribute of the standard executors

    @property
    def _broken(self) -> bool:
        """As in the standard executors."""
        return self._pool.broken is not None

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Call[T]:
        """See PEP 3148. The call is pickled immediately. If that fails, its future has the exception."""
        call, unfinished = PoolCall[T](self._client, self._pool), self._unfinished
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
        self._options.folder.release()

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


def _check(options: Options) -> None:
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
    return job.get("nodes", 1) == 1 and job.get("no_retry_exit_codes") is None and not any(map(job.get, PER_JOB))
