"""The state that a pool and its workers share: the waiting calls, and the workers that wait for one."""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable, Iterable
from typing import Any

from p2p.client.calls import PackedCall
from p2p.client.futures import Call
from p2p.client.pool_call import PoolCall

BATCH_BYTES = 4 << 20


class CallBacklog:
    """`changed` guards it. A future is never completed while that lock is held, because its callbacks may use the
    executor."""

    def __init__(self) -> None:
        self.changed = threading.Condition()  # wakes the pool's thread
        self.waiting: OrderedDict[PoolCall[Any], None] = OrderedDict()
        self.running: set[PoolCall[Any]] = set()
        self.idle: list[threading.Event] = []  # the last one is woken first, so that surplus workers stay idle
        self.connecting: dict[str, threading.Lock] = {}  # by node, which scans its processes to find a worker's port
        self.workers = 0
        self.added = 0  # the number of submissions
        self.is_closed = False  # no further call will be added
        self.is_cancelling = False  # calls that have not started are cancelled
        self.is_contended = False  # see `pool.is_contended`
        self.has_failed_job = False  # a call has failed its job to get a diagnosis; see `Worker._exit_code`
        self.broken: Callable[[], Exception] | None = None  # makes the error of all calls after a failed initializer

    def add(self, call: PoolCall[Any]) -> None:
        with self.changed:
            self.waiting[call] = None
            self.added += 1
            self._wake_one()

    def take(self, most: int, job: str) -> list[PoolCall[Any]]:
        """Removes the next batch, and leaves enough calls for the other workers."""
        with self.changed:
            calls: list[PoolCall[Any]] = []
            count, size = min(most, -(-len(self.waiting) // (2 * self.workers))), 0
            while len(calls) < count and size < BATCH_BYTES:
                following = next(iter(self.waiting))
                if calls and (following.failed_attempts or following.folder is not calls[0].folder):
                    break
                call, _ = self.waiting.popitem(last=False)
                call.assign(job)
                calls.append(call)
                # A call that may have killed a worker runs alone.
                size += BATCH_BYTES if call.failed_attempts else _size(call.packed)
            self.running.update(calls)
            return calls

    def put_back(self, calls: list[PoolCall[Any]], *, has_started: bool = False) -> None:
        """Makes these calls the next ones."""
        with self.changed:
            self.running.difference_update(calls)
            cancels = self.is_cancelling and not has_started
            for call in () if cancels else reversed(calls):
                if not call.done():
                    call.job = ""
                    self.waiting[call] = None
                    self.waiting.move_to_end(call, last=False)
                    self._wake_one()
        for call in calls if cancels else ():
            Call.cancel(call)

    def take_all(self) -> list[PoolCall[Any]]:
        with self.changed:
            calls = list(self.waiting)
            self.waiting.clear()
            self.wake_all()
            return calls

    def wake_all(self) -> None:
        with self.changed:
            while self.idle:
                self.idle.pop().set()
            self.changed.notify_all()

    def _wake_one(self) -> None:
        if self.idle:
            self.idle.pop().set()
        else:
            self.changed.notify_all()


def _size(call: PackedCall | None) -> int:
    pieces: Iterable[bytes] = (call.function.pickled, *call.arguments, *call.named.values()) if call else ()
    return sum(map(len, pieces))
