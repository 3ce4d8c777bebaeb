"""A real driver with an instrumented log and state machine, which record their calls and can block or fail."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future
from typing import Any

from p2p.raft.driver import Driver, boot_seconds
from p2p.raft.effects import Config, Entry, HardState
from p2p.raft.election.rank import Timers
from p2p.raft.replica import Replica
from p2p.system.ids import ClusterId, Index, NodeId
from tests.support.in_memory.memory_log import MemoryLog
from tests.support.patience import HUNG

SECONDS = HUNG
NODE = NodeId("n1")
Trace = list[tuple[str, int]]


class Gate:
    """Blocks callers of `passing` while shut. `arrived` waits until a caller is blocked."""

    def __init__(self) -> None:
        self._open = threading.Event()
        self._open.set()
        self._arrived = threading.Event()

    def shut(self) -> None:
        self._arrived.clear()
        self._open.clear()

    def open(self) -> None:
        self._open.set()

    def arrived(self) -> None:
        assert self._arrived.wait(SECONDS), "no thread reached the gate"

    def passing(self) -> None:
        if not self._open.is_set():
            self._arrived.set()
            assert self._open.wait(SECONDS), "the gate stayed shut"


class WatchedLog(MemoryLog):
    """Records ("persisted", index) after each append. Its gate blocks proposals, but not the leader's own writes, whose
    timing is unpredictable."""

    def __init__(self, trace: Trace) -> None:
        super().__init__(NODE)
        self.found(ClusterId("c"), Config((self.identity.voter,)))
        self.trace, self.gate, self.closed = trace, Gate(), False
        self.batches: list[int] = []

    def append(
        self,
        entries: Sequence[Entry],
        hard_state: HardState | None,
        acked_floor: Index,
        truncate: Index | None = None,
    ) -> None:
        if any(entry.body for entry in entries):
            self.gate.passing()
        super().append(entries, hard_state, acked_floor, truncate)
        if entries:
            self.batches.append(len(entries))
        self.trace.extend(("persisted", entry.index) for entry in entries)

    def close(self) -> None:
        self.closed = True


class WatchedMachine:
    """Returns (index, body) for each entry and emits one event per non-empty body."""

    def __init__(self, trace: Trace, applied: int = 0) -> None:
        self.trace, self.gate, self.closed = trace, Gate(), False
        self.applied_index, self.mark = applied, (0, 0)
        self.log_bytes = 0
        self.bodies: list[bytes] = []
        self.poison: bytes | None = None
        self.batches: list[int] = []  # number of entries in each batch

    def apply_batch(self, entries: Iterable[tuple[int, int, bytes]]) -> list[tuple[Any, list[Any]]]:
        self.gate.passing()
        answers: list[tuple[Any, list[Any]]] = []
        for index, _, body in entries:
            assert index == self.applied_index + 1, f"{index} after {self.applied_index}"
            if body == self.poison:
                raise RuntimeError("database disk image is malformed")
            self.applied_index = index
            self.trace.append(("applied", index))
            if body:
                self.bodies.append(body)
            answers.append(((index, body), [body] if body else []))
        self.batches.append(len(answers))
        return answers

    def fold_in(self) -> bool:
        return True

    def checkpoint(self) -> int:
        return self.applied_index

    def replace(self, install: Callable[[], None]) -> None:
        install()

    def close(self) -> None:
        self.closed = True


class DriverHarness:
    """A driver with a watched log and state machine. Pass an existing log to simulate a restart."""

    def __init__(
        self,
        log: WatchedLog | None = None,
        machine: WatchedMachine | None = None,
        timers: Timers | None = None,
        **settings: Any,
    ) -> None:
        self.trace: Trace = log.trace if log is not None else []
        self.log = log or WatchedLog(self.trace)
        self.machine = machine or WatchedMachine(self.trace)
        self.fatal: list[str] = []
        self.died = threading.Event()
        self.events: list[bytes] = []
        loaded = self.log.load(applied=Index(self.machine.applied_index))
        self.replica = Replica(
            loaded.identity.voter,
            loaded.hard_state,
            loaded.start,
            applied=Index(self.machine.applied_index),
            now=boot_seconds(),
            draw=lambda: 0.5,
            timers=timers or Timers(),
        )
        self.driver = Driver(
            self.replica,
            self.log,
            self.machine,
            on_events=self._on_events,
            on_fatal=self._on_fatal,
            **settings,
        )

    def start(self) -> DriverHarness:
        self.elected = self.driver.start()
        self.elected.result(SECONDS)
        return self

    def propose(self, body: bytes, *, more: bool = False) -> Future[Any]:
        future = self.driver.propose(body)
        future.add_done_callback(lambda done: done.exception() or self.trace.append(("answered", done.result()[0])))
        return future

    def proposed(self, *bodies: bytes) -> list[Any]:
        return [future.result(SECONDS) for future in [self.propose(body) for body in bodies]]

    def open_gates(self) -> None:
        self.log.gate.open()
        self.machine.gate.open()

    def stop(self) -> None:
        self.open_gates()
        self.driver.stop()

    def _on_events(self, events: list[Any]) -> None:
        self.events.extend(events)
        self.trace.extend(("told", int(event)) for event in events if event.isdigit())

    def _on_fatal(self, why: str) -> None:
        self.fatal.append(why)
        self.died.set()


def in_thread(work: Callable[[], Any]) -> threading.Thread:
    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    return thread
