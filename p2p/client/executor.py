"""A `concurrent.futures.Executor` whose calls run on the cluster.

Calls that are submitted within a moment travel together, and share jobs if there are more than could run at once. So a
thousand short ones take no thousand processes.
"""

from __future__ import annotations

import atexit
import math
import threading
import time
from collections.abc import Callable
from concurrent import futures
from typing import TYPE_CHECKING, Any, TypeVar

from p2p.client.calls import PackedCall
from p2p.client.futures import Call

if TYPE_CHECKING:
    from p2p.client.client import Client
    from p2p.client.fields import Fields

T = TypeVar("T")
ROOT_SECONDS = 1_800.0  # the cluster keeps a folder for an hour that no job needs
GATHER_SECONDS = 0.005  # nothing more within this time: what has come is sent


class Executor(futures.Executor):
    """Made by `Client.executor`. The working folder is that of the first calls, for half an hour."""

    def __init__(self, client: Client, fields: Fields) -> None:
        self._client, self._fields = client, fields
        self._waiting: list[tuple[PackedCall, Call[Any]]] = []
        self._pending: set[Call[Any]] = set()
        self._changed = threading.Condition()
        self._closed = False
        self._sender: threading.Thread | None = None
        self._folder: dict[str, Any] = {}
        self._sent_at = -math.inf
        atexit.register(self.shutdown, wait=False)  # what was submitted is sent, though nobody waits for it

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Call[T]:
        """See PEP 3148. The arguments are taken as they are now."""
        packed, call = PackedCall.of(fn, args, kwargs), Call[T]()
        with self._changed:
            if self._closed:
                raise RuntimeError("cannot schedule new futures after shutdown")
            self._waiting.append((packed, call))
            self._pending.add(call)
            if self._sender is None:
                self._sender = threading.Thread(target=self._run, name="p2p-executor", daemon=True)
                self._sender.start()
            self._changed.notify_all()
        call.add_done_callback(self._done)
        return call

    def _done(self, call: Any) -> None:
        with self._changed:
            self._pending.discard(call)
            self._changed.notify_all()

    def _run(self) -> None:
        while batch := self._next_batch():
            try:
                self._send(batch)
            except Exception as error:
                for _, call in batch:
                    call.give_up(error)

    def _next_batch(self) -> list[tuple[PackedCall, Call[Any]]]:
        """What has been submitted, once there is a pause; empty at the end."""
        with self._changed:
            while not self._waiting and not self._closed:
                self._changed.wait()
            count = 0
            while len(self._waiting) > count and not self._closed:
                count = len(self._waiting)
                self._changed.wait(GATHER_SECONDS)
            batch, self._waiting = self._waiting, []
            return batch

    def _send(self, batch: list[tuple[PackedCall, Call[Any]]]) -> None:
        if time.monotonic() - self._sent_at > ROOT_SECONDS:
            self._folder, self._sent_at = self._client.send_folder(self._fields), time.monotonic()
        wanted = [(packed, call) for packed, call in batch if not call.cancelled()]
        if len(wanted) == 1:
            ((packed, call),) = wanted
            sent = self._client.send_call(packed, self._folder, self._fields)
            call.job = sent.id
            _follow(sent, call)
        elif wanted:
            mapped = self._client.send_calls([packed for packed, _ in wanted], self._folder, self._fields)
            for sent_call, (_, call) in zip(mapped.calls, wanted, strict=True):
                call.job = sent_call.job
                _follow(sent_call, call)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """See PEP 3148. Without `wait` the calls go on, and their futures get their results."""
        with self._changed:
            self._closed = True
            calls = list(self._pending)
            self._changed.notify_all()
        if cancel_futures:
            for call in calls:
                call.cancel()
        if self._sender not in (None, threading.current_thread()):
            self._sender.join()  # until all has been sent
        if wait:
            futures.wait(calls)
        atexit.unregister(self.shutdown)


def _follow(sent: Call[Any], call: Call[Any]) -> None:
    """Each of the two gets what the other gets: a result, or a person who cancels it."""
    sent.add_done_callback(lambda _: call.settle(sent.result))
    call.add_done_callback(lambda _: call.cancelled() and sent.cancel())
