"""Grants steps to the ``srun`` processes of a job, and routes messages between them and the nodes' task hosts.

A client sends ``job`` and gets the job's description. It then sends ``step`` with an `allocation.StepRequest`, and gets
``refused`` or ``granted``, with one ``busy`` before that if it has to wait. All later messages are those of
`p2p.worker.task_hosting.wire`, with the position of their ``node`` in place of ``group``. Closing the connection kills
the step.
"""

from __future__ import annotations

import asyncio
import itertools
import signal
from collections.abc import Callable
from dataclasses import asdict, dataclass, field

from p2p.features.slurm.in_job.allocation import Impossible, StepAllocator, StepRequest
from p2p.worker.task_hosting import wire
from p2p.worker.task_hosting.host import Send
from p2p.worker.task_hosting.wire import Message


@dataclass(slots=True, eq=False)
class _Step:
    client: asyncio.StreamWriter
    request: StepRequest
    running: set[int] = field(default_factory=set)  # the nodes that have its tasks
    granted: bool = False
    connected: bool = True


class Controller:
    """`job` is the description for clients. `hosts` send to the task host of each node, and `stopping` tells whether
    the job is being stopped."""

    def __init__(
        self, job: Message, allocation: StepAllocator, hosts: list[Send], stopping: Callable[[], bool]
    ) -> None:
        self._job, self._allocation, self._hosts, self._stopping = job, allocation, hosts, stopping
        self._steps: dict[int, _Step] = {}  # in order of arrival
        self._keys, self._numbers = itertools.count(), itertools.count()
        self._lost: set[int] = set()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serves a client that has sent ``job``."""
        writer.write(wire.encode(self._job))
        if (asked := await wire.read(reader)) is None:
            return
        key, step = next(self._keys), _Step(writer, StepRequest(**asked[0]["request"]))
        self._steps[key] = step
        try:
            if not self._offer(key, step):
                wire.send(step.client, {"op": "busy"})
            while (received := await wire.read(reader)) is not None:
                self._to_host(key, step, *received)
        finally:
            step.connected = False
            for node in step.running:
                self._hosts[node]({"op": "abandon", "group": key}, b"")
            self._end_if_over(key, step)

    def _offer(self, key: int, step: _Step) -> bool:
        """Answers the step, unless it has to wait."""
        try:
            if self._stopping():
                raise Impossible("Job/step already completing or completed")
            shares = self._allocation.take(key, step.request)
        except Impossible as error:
            wire.send(step.client, {"op": "refused", "reason": str(error)})
        else:
            if shares is None:
                return False
            wire.send(
                step.client,
                {"op": "granted", "step": next(self._numbers), "shares": [asdict(share) for share in shares]},
            )
        step.granted = True
        return True

    def _to_host(self, key: int, step: _Step, message: Message, data: bytes) -> None:
        node = message["node"]
        if message["op"] == "signal" and message["number"] == signal.SIGTERM and self._stopping():
            return  # each node sends it to its own processes
        if node in self._lost:
            wire.send(step.client, {"op": "lost", "node": node})
            return
        if message["op"] == "start":
            step.running.add(node)
        self._hosts[node](message | {"group": key}, data)

    def from_host(self, node: int, message: Message, data: bytes) -> None:
        if (step := self._steps.get(message["group"])) is not None:
            wire.send(step.client, message | {"node": node}, data)
            if message["op"] in ("done", "lost"):
                step.running.discard(node)
                self._end_if_over(message["group"], step)

    def _end_if_over(self, key: int, step: _Step) -> None:
        if step.connected or step.running or self._steps.pop(key, None) is None:
            return
        self._allocation.release(key)
        blocked: list[StepRequest] = []  # equal requests need not be tried again
        for other_key, other in self._steps.items():
            if not other.granted and other.request not in blocked and not self._offer(other_key, other):
                blocked.append(other.request)

    def lose(self, node: int) -> None:
        """Fails the node's present and future tasks."""
        self._lost.add(node)
        for key, step in list(self._steps.items()):
            if node in step.running:
                self.from_host(node, {"op": "lost", "group": key}, b"")

    def signal_steps(self, number: int) -> None:
        for key, step in self._steps.items():
            for node in step.running:
                self._hosts[node]({"op": "signal", "group": key, "number": number}, b"")
