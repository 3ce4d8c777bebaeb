"""Does the node's file work for a job with no more rights than the job has. Blocks.

A job can turn any path in its folders into a link to the node's credentials, also while the node is using that path.
Checks cannot keep up with that, so for a confined job `run` uses a thread that the kernel restricts to the job's
`Reach`. A restriction cannot be lifted, so the thread ends with the work, and `by_node` hands the steps that need the
node's own files back to the thread that waits for it.

A file that is directly in the job's folder needs none of this, if it is opened without following links or waiting for
a pipe (`p2p.job_folder.small_files`).
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from functools import partial
from queue import SimpleQueue
from typing import Any, Generic, TypeVar

from p2p.runner.confinement import kernel, landlock
from p2p.system.job_user import JobUser, acting, as_node
from p2p.system.reach import Reach

T = TypeVar("T")
_NO_NEW_PRIVS = 38


class _Thread(threading.local):
    reach: Reach | None = None  # to which it is restricted
    for_node: SimpleQueue[Callable[[], None] | None] | None = None
    delegated_seconds = 0.0  # the CPU time of the restricted threads for which it has waited


class _Outcome(Generic[T]):
    """Passes a result or an error to another thread. A `Future` would keep the error, whose traceback refers to it.
    That cycle would keep the objects of all frames in memory until a garbage collection."""

    def __init__(self) -> None:
        self._queue: SimpleQueue[tuple[T] | BaseException] = SimpleQueue()

    def settle(self, work: Callable[..., T], *arguments: Any) -> None:
        try:
            self._queue.put((work(*arguments),))
        except BaseException as error:
            self._queue.put(error)

    def take(self) -> T:
        outcome = self._queue.get()
        if not isinstance(outcome, BaseException):
            return outcome[0]
        try:
            raise outcome
        finally:
            del outcome


_thread = _Thread()


def run(user: JobUser | None, reach: Reach | None, work: Callable[..., T], *arguments: Any) -> T:
    """Calls `work` with the file permissions of `user`, and within `reach`. None restricts nothing. Threads and
    processes that `work` starts stay restricted, so it must use no pool. Raises OSError if the kernel refuses."""
    if _thread.reach not in (None, reach):
        return by_node(lambda: run(user, reach, work, *arguments))
    if _thread.reach == reach:
        with acting(user):
            return work(*arguments)
    assert reach is not None
    with as_node():
        return _in_new_thread(user, reach, lambda: run(user, reach, work, *arguments))


def by_node(work: Callable[..., T], *arguments: Any) -> T:
    """Calls `work` with the node's own rights, also inside `run`. It must use no path that a job can change."""
    if _thread.for_node is None:
        with as_node():
            return work(*arguments)
    outcome = _Outcome[T]()
    _thread.for_node.put(partial(outcome.settle, work, *arguments))
    return outcome.take()


def restrict(reach: Reach, *, keeps_capabilities: bool = False) -> None:
    """Restricts this thread for the rest of its life. Raises OSError."""
    kernel.call("prctl", _NO_NEW_PRIVS, 1, 0, 0, 0)
    landlock.restrict(landlock.version(), ((landlock.READ, reach.read), (landlock.WRITE, reach.write)))
    if not keeps_capabilities:
        kernel.drop_capabilities()


def current_reach() -> Reach | None:
    return _thread.reach


def thread_time() -> float:
    """`time.thread_time`, including the work that this thread has passed to `run`."""
    return time.thread_time() + _thread.delegated_seconds


def _in_new_thread(user: JobUser | None, reach: Reach, work: Callable[[], T]) -> T:
    outcome, seconds = _Outcome[T](), list[float]()
    for_node: SimpleQueue[Callable[[], None] | None] = SimpleQueue()

    def restricted() -> T:
        restrict(reach, keeps_capabilities=user is not None)  # `acting` needs them, and suspends those for files
        _thread.reach, _thread.for_node = reach, for_node
        return work()

    def main() -> None:
        outcome.settle(restricted)
        seconds.append(time.thread_time())
        for_node.put(None)

    threading.Thread(target=main, name="on-behalf", daemon=True).start()
    while (step := for_node.get()) is not None:
        step()
    _thread.delegated_seconds += sum(seconds)
    return outcome.take()
