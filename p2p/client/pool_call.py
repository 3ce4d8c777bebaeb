"""The future of an executor's call, and the options that an executor has for its processes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple, Protocol, TypeVar
from weakref import WeakValueDictionary

from p2p.client.calls import PackedCall
from p2p.client.futures import Call
from p2p.client.pinned_folder import ExecutorFolder
from p2p.client.protocol import JobClient

T = TypeVar("T")
_by_job: WeakValueDictionary[int, PoolCall[Any]] = WeakValueDictionary()  # by the identity of their `job`


class ExecutorOptions(NamedTuple):
    """See `Client.executor`."""

    max_workers: int | None = None
    initializer: Callable[..., Any] | None = None
    initargs: tuple[Any, ...] = ()
    max_tasks_per_child: int | None = None
    idle_seconds: float | None = None


class CallHolder(Protocol):
    """What has an unfinished call: the warm pool, or `CallJobs`."""

    def withdraw(self, call: PoolCall[Any]) -> bool: ...
    def is_running(self, call: PoolCall[Any]) -> bool: ...


class PoolCall(Call[T]):
    """`packed` is dropped when the call is done. `function` is kept until then only if there is an initializer."""

    as_pool = True

    def __init__(self, client: JobClient, holder: CallHolder, folder: ExecutorFolder) -> None:
        super().__init__(client)
        self.holder, self.folder = holder, folder
        self.packed: PackedCall | None = None
        self.function: Callable[..., Any] | None = None
        self.failed_attempts = 0
        self.add_done_callback(_release)

    def assign(self, worker: str) -> None:
        """Sets `job` to a string object of its own, by which `call_of` tells the calls of one worker apart. A subclass
        of `str` would do that too, but serializers such as PyYAML's reject it."""
        self.job = worker.encode().decode()
        _by_job[id(self.job)] = self

    def running(self) -> bool:
        """Whether a worker has the call, and the call has no outcome yet."""
        return not self.done() and self.holder.is_running(self) and not self.done()

    def cancel(self) -> bool:
        """Cancels the call unless it is running or has finished. `Client.cancel` can stop its running `job`."""
        return (self.done() or self.holder.withdraw(self)) and super().cancel()


def call_of(job: str) -> PoolCall[Any] | None:
    """The call on a warm worker whose `job` is this very object."""
    call = _by_job.get(id(job))
    return call if call is not None and call.job is job else None


def _release(call: Any) -> None:
    call.packed = call.function = None
