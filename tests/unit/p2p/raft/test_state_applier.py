"""The apply thread: ordering, results, queries between batches, and snapshot installs."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import pytest

from p2p.raft.effects import COMMAND, CONFIG, Config, Entry, SnapshotMeta
from p2p.raft.state_applier import Batch, SnapshotPolicy, StateApplier, Stopped
from p2p.system.ids import Index, Term
from tests.unit.p2p.raft.driving import SECONDS, Trace, WatchedMachine


class ApplierHarness:
    def __init__(self, snapshots: SnapshotPolicy | None = None) -> None:
        self.trace: Trace = []
        self.machine = WatchedMachine(self.trace)
        self.events: list[Any] = []
        self.applied: list[int] = []
        self.marks: list[tuple[int, int]] = []
        self.fatal: list[str] = []
        self.died = threading.Event()
        self.applier = StateApplier(
            self.machine,
            on_events=self.events.extend,
            applied=self._applied,
            fatal=self._died,
            snapshots=snapshots,
        )

    def _applied(self, index: int, mark: tuple[int, int]) -> None:
        self.applied.append(index)
        self.marks.append(mark)

    def _died(self, why: str) -> None:
        self.fatal.append(why)
        self.died.set()

    def apply(self, *bodies: bytes, first: int | None = None, kind: int = COMMAND) -> list[Future[Any]]:
        begin = first if first is not None else self.machine.applied_index + 1
        entries = [Entry(Index(begin + n), Term(1), body, kind) for n, body in enumerate(bodies)]
        futures: list[Future[Any]] = [Future() for _ in bodies]
        self.applier.apply(Batch(entries, [(future, 0.0) for future in futures]))
        return futures

    def settled(self) -> None:
        self.applier.query(lambda: None).result(SECONDS)


@pytest.fixture
def harness() -> Iterator[ApplierHarness]:
    harness = ApplierHarness()
    harness.applier.start()
    yield harness
    harness.machine.gate.open()
    harness.applier.stop()


def test_proposal_resolves_after_it_is_applied_and_its_events_are_emitted(harness: ApplierHarness) -> None:
    told: list[list[Any]] = []
    entries = [Entry(Index(n), Term(1), body, COMMAND) for n, body in ((1, b"a"), (2, b"b"))]
    futures: list[Future[Any]] = [Future()]  # the second entry has no waiter
    harness.machine.mark = (1024, 5)
    futures[0].add_done_callback(lambda done: told.append(list(harness.events)))
    harness.applier.apply(Batch(entries, [(futures[0], time.perf_counter()), None]))
    assert futures[0].result(SECONDS) == (1, b"a")
    harness.settled()
    assert told == [[b"a", b"b"]]
    assert harness.applier.commits.look().cumulative[-1] == 1, "only entries with a waiter are measured"
    assert harness.applied == [2]
    assert harness.marks == [(1024, 5)]


def test_configuration_entry_only_advances_the_applied_index(harness: ApplierHarness) -> None:
    harness.apply(Config((), ()).encode(), kind=CONFIG)
    harness.settled()
    assert (harness.machine.applied_index, harness.machine.bodies) == (1, [])


def test_queries_and_jobs_run_between_batches_in_their_order(harness: ApplierHarness) -> None:
    harness.machine.gate.shut()
    harness.apply(b"a")
    harness.machine.gate.arrived()
    assert harness.applier.batches == 1
    seen = [harness.applier.query(lambda: harness.machine.applied_index)]
    harness.apply(b"b", first=2)
    seen.append(harness.applier.query(lambda: harness.machine.applied_index))
    harness.machine.gate.open()
    assert [future.result(SECONDS) for future in seen] == [1, 2]
    assert harness.applier.batches == 0


def test_failed_or_cancelled_query_does_not_affect_others(harness: ApplierHarness) -> None:
    harness.machine.gate.shut()
    harness.apply(b"a")
    harness.machine.gate.arrived()
    asked: list[int] = []
    cancelled = harness.applier.query(lambda: asked.append(1))
    failing = harness.applier.query(lambda: 1 // 0)
    assert cancelled.cancel()
    harness.machine.gate.open()
    assert isinstance(failing.exception(SECONDS), ZeroDivisionError)
    harness.settled()
    assert asked == []


def test_stop_applies_queued_batches_and_rejects_new_work(harness: ApplierHarness) -> None:
    futures = harness.apply(b"a", b"b")
    harness.applier.stop()
    assert [future.result(0) for future in futures] == [(1, b"a"), (2, b"b")]
    assert harness.machine.closed
    for ask in (lambda: harness.applier.query(lambda: None), lambda: harness.applier.do(lambda: None)):
        with pytest.raises(Stopped):
            ask()
    harness.applier.want_snapshot()  # a no-op after stop


def test_failed_batch_is_fatal_and_resolves_nothing(caplog: pytest.LogCaptureFixture) -> None:
    harness = ApplierHarness()
    harness.machine.poison = b"b"
    harness.applier.start()
    with caplog.at_level(logging.CRITICAL + 1, "p2p.raft.state_applier"):
        futures = harness.apply(b"a", b"b")
        assert harness.died.wait(SECONDS)
    harness.applier.stop()
    assert not any(future.done() for future in futures)
    assert (harness.events, harness.applied) == ([], [])
    assert harness.fatal == ["apply: database disk image is malformed"]


def test_a_snapshot_is_installed_between_batches(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    setup = SnapshotPolicy(
        tmp_path / "state.db", tmp_path / "snapshots", 10**9, 10**9, lambda index: None, lambda *_: None
    )
    setup.folder.mkdir()
    setup.state_path.write_bytes(b"")
    harness = ApplierHarness(setup)
    installs: list[tuple[Any, ...]] = []
    monkeypatch.setattr("p2p.raft.journal.snapshot.install", lambda *arguments: installs.append(arguments))
    harness.applier.start()
    meta = SnapshotMeta(Index(7), Term(1), Config(), b"", "name", 1, "")
    harness.machine.gate.shut()
    harness.apply(b"a")
    harness.machine.gate.arrived()
    swapped = threading.Event()
    at: list[int] = []

    def then() -> None:
        at.append(harness.machine.applied_index)
        swapped.set()

    harness.applier.install(tmp_path / "incoming", meta, then)
    assert installs == []
    harness.machine.gate.open()
    assert swapped.wait(SECONDS)
    assert at == [1]
    assert [(arguments[0].name, arguments[1], arguments[3]) for arguments in installs] == [
        ("incoming", setup.state_path, meta)
    ]
    harness.applier.stop()
    with pytest.raises(Stopped):
        harness.applier.install(tmp_path / "incoming", meta, then)
