"""A model of Raft around the real queue. Entries commit in order after a delay, and any call may lose the leader."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from typing import Any

from coordination.errors import OutcomeUnknown, Refused
from coordination.events import Event, EventBus
from coordination.leader.proposals import PROPOSE_SECONDS
from coordination.queue import commands as c
from coordination.reads.reader import QueueReader
from tests.simulation.learning.replica import Replica
from tests.simulation.learning.world import World
from tests.support.queues import open_queue

CHECKPOINT_ENTRIES = 200
SLOW_READ, STALL = 0.2, 0.003  # probabilities
WRITE_RISK = 3  # how much more often the leader is lost at a proposal than at a read


class Journal:
    """All nodes share this queue, and `Replica` stands for the copies of the other voters."""

    def __init__(self, world: World, folder: Path, *, has_replica: bool = True) -> None:
        self._world = world
        self.state = open_queue(str(folder / "leader.db"))
        self.reader, self.bus = QueueReader(str(folder / "leader.db")), EventBus()
        self.replica = Replica(world, str(folder / "replica.db")) if has_replica else None
        self.observers: list[Callable[[c.Command, Any, list[Event]], None]] = []
        self.leader: Access | None = None
        self.is_lost = asyncio.Event()
        self._term = 0
        self._uncommitted: deque[tuple[bytes, Future[Any]]] = deque()
        self._timer: asyncio.TimerHandle | None = None

    def elect(self, leader: Access) -> None:
        self._term += 1
        self.leader = leader
        self.is_lost.clear()
        self._apply(b"")

    def risk_leader(self, weight: float) -> None:
        if self.leader is not None and self._world.fault(weight * self._world.scenario.leader_loss):
            self.lose_leader()

    def lose_leader(self) -> None:
        self.leader = None
        self.is_lost.set()

    def append(self, body: bytes) -> Future[Any]:
        future: Future[Any] = Future()
        future.set_running_or_notify_cancel()
        self._uncommitted.append((body, future))
        if self._timer is None:
            self._timer = self._world.loop.call_later(self.latency(), self._commit)
        return future

    def latency(self) -> float:
        """In seconds. It is long, so that requests often overlap."""
        if self._world.fault(STALL):
            self._world.note("stalled leader")
            self._world.disturbed_at = self._world.now
            return 2 * PROPOSE_SECONDS
        return self._world.rng.choice([0.002, 0.05, 0.5, 3])

    def _commit(self) -> None:
        self._timer = None
        while self._uncommitted and self.leader is not None:
            body, future = self._uncommitted.popleft()
            future.set_result(self._apply(body))

    def settle_lost_term(self) -> None:
        """The next leader has some of the entries that were under way, and their proposers do not learn which."""
        survivors = self._world.rng.randint(0, len(self._uncommitted))
        for number, (body, future) in enumerate(self._uncommitted):
            self._world.note("unknown outcome, " + ("committed" if number < survivors else "lost"))
            if number < survivors:
                self._apply(body)
            future.set_exception(OutcomeUnknown("the leader was lost"))
        self._uncommitted.clear()

    def _apply(self, body: bytes) -> Any:
        entry = (self.state.applied_index + 1, self._term, body)
        ((result, events),) = self.state.apply_batch([entry])
        if body and not isinstance(result, Refused):
            command = c.decode(body)
            for observer in self.observers:
                observer(command, result, events)
        self.bus.publish(events)
        if self.replica is not None:
            self.replica.follow(entry, self.state)
        if entry[0] % CHECKPOINT_ENTRIES == 0:
            self.state.checkpoint()
        return result

    def close(self) -> None:
        self.reader.close()
        self.state.close()
        if self.replica is not None:
            self.replica.close()


class Access:
    """One node's calls to the journal and the queue."""

    def __init__(self, world: World, journal: Journal) -> None:
        self._world, self._journal = world, journal

    def propose(self, body: bytes, *, more: bool = False) -> Future[Any]:
        if self._journal.leader is not self:
            raise Refused(503, "this node is not the leader; nothing was done")
        future = self._journal.append(body)
        self._journal.risk_leader(WRITE_RISK)
        return future

    def query(self, question: Callable[[], Any]) -> Future[Any]:
        """The result may be out of date when it arrives."""
        future: Future[Any] = Future()
        future.set_running_or_notify_cancel()
        try:
            result = question()
        except Exception as error:
            future.set_exception(error)
            return future
        if self._world.fault(SLOW_READ):
            self._world.loop.call_later(self._journal.latency(), future.set_result, result)
        else:
            future.set_result(result)
        self._journal.risk_leader(1)
        return future

    def read(self, question: Callable[[QueueReader], Any]) -> Future[Any]:
        return self.query(lambda: question(self._journal.reader))

    async def validate(self, work: Callable[[], Any], *, is_quick: bool = False) -> Any:
        """Replaces the threads of the `Validator`."""
        return work() if is_quick else await asyncio.wrap_future(self.query(work))
