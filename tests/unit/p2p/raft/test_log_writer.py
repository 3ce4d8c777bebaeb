"""The journal thread: grouping writes into one fsync, and handling a temporarily full disk."""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterator, Sequence
from typing import Any

import pytest

from p2p.raft import log_writer
from p2p.raft.effects import Entry, HardState, Persist
from p2p.raft.log_writer import LogWriter
from p2p.raft.storage import DiskFull, room
from p2p.system.ids import Index, NodeId, Term, VoterId
from tests.support.in_memory.memory_log import MemoryLog
from tests.unit.p2p.raft.driving import SECONDS, Gate


class Store(MemoryLog):
    """Records each append as (indexes, hard state term, floor, truncate)."""

    def __init__(self) -> None:
        super().__init__(NodeId("n1"))
        self.gate = Gate()
        self.appends: list[tuple[list[int], int | None, int, int | None]] = []
        self.full = threading.Event()
        self.refused = threading.Semaphore(0)
        self.broken: Exception | None = None
        self.closed = False
        self.left = [0]

    def append(
        self,
        entries: Sequence[Entry],
        hard_state: HardState | None,
        acked_floor: Index,
        truncate: Index | None = None,
    ) -> None:
        self.gate.passing()
        if self.broken is not None:
            raise self.broken
        if self.full.is_set():
            self.refused.release()
            raise DiskFull("no space left on device")
        self.appends.append(
            ([entry.index for entry in entries], hard_state.term if hard_state else None, acked_floor, truncate)
        )

    def compact(self, upto: Index) -> int:
        return self.left.pop(0)

    def close(self) -> None:
        self.closed = True


class WriterHarness:
    def __init__(self) -> None:
        self.store = Store()
        self.written: list[int] = []
        self.compacted: list[int] = []
        self.fatal: list[str] = []
        self.died = threading.Event()
        self.writer = LogWriter(
            self.store, written=self.written.append, compacted=self.compacted.append, fatal=self._died
        )

    def _died(self, why: str) -> None:
        self.fatal.append(why)
        self.died.set()

    def all_done(self) -> None:
        """Waits until all earlier requests have completed."""
        done = threading.Event()
        self.writer.do(lambda store: done.set())
        assert done.wait(SECONDS)

    def held_back(self, *writes: Persist) -> None:
        """Queues `writes` behind a write in progress, then lets all of them complete."""
        self.store.gate.shut()
        self.writer.persist(persist(1, 1))
        self.store.gate.arrived()
        for write in writes:
            self.writer.persist(write)
        self.store.gate.open()
        self.all_done()


@pytest.fixture
def harness() -> Iterator[WriterHarness]:
    harness = WriterHarness()
    harness.writer.start()
    yield harness
    harness.store.full.clear()
    harness.store.gate.open()
    harness.writer.stop()


def persist(seq: int, *indexes: int, term: int | None = None, floor: int = 0, truncate: int | None = None) -> Persist:
    hard = HardState(Term(term), VoterId("n1@d")) if term is not None else None
    entries = tuple(Entry(Index(index), Term(1), b"x") for index in indexes)
    return Persist(seq, entries, hard, Index(floor), Index(truncate) if truncate is not None else None)


def test_queued_writes_share_one_fsync_and_one_notification(harness: WriterHarness) -> None:
    harness.held_back(persist(2, 2), persist(3, 3, 4, term=7), persist(4, floor=3), persist(5, 5))
    assert harness.store.appends == [([1], None, 0, None), ([2, 3, 4, 5], 7, 3, None)]
    assert harness.written == [1, 5]
    assert harness.writer.floor == 3


def test_group_uses_the_newest_term_and_the_highest_floor(harness: WriterHarness) -> None:
    harness.held_back(persist(2, term=7, floor=5), persist(3, term=8, floor=4))
    assert harness.store.appends[1:] == [([], 8, 5, None)]


def test_truncating_write_starts_a_new_group(harness: WriterHarness) -> None:
    harness.held_back(persist(2, 2), persist(3, 2, truncate=2), persist(4, 3))
    assert harness.store.appends[1:] == [([2], None, 0, None), ([2, 3], None, 0, 2)]
    assert harness.written == [1, 2, 4]


def test_job_runs_in_order_between_writes(harness: WriterHarness) -> None:
    seen: list[int] = []
    harness.store.gate.shut()
    harness.writer.persist(persist(1, 1))
    harness.store.gate.arrived()
    harness.writer.persist(persist(2, 2))
    harness.writer.do(lambda store: seen.append(len(harness.store.appends)))
    harness.writer.persist(persist(3, 3))
    harness.store.gate.open()
    harness.all_done()
    assert seen == [2]
    assert [indexes for indexes, *_ in harness.store.appends] == [[1], [2], [3]]


@pytest.mark.parametrize(("name", "limit"), [("MERGED_ENTRIES", 2), ("MERGED_BYTES", 2)])
def test_a_group_has_a_limit(harness: WriterHarness, monkeypatch: pytest.MonkeyPatch, name: str, limit: int) -> None:
    monkeypatch.setattr(log_writer, name, limit)
    harness.held_back(*(persist(n, n) for n in range(2, 6)))
    assert [indexes for indexes, *_ in harness.store.appends] == [[1], [2, 3], [4, 5]]


def test_empty_write_is_skipped_but_acknowledged(harness: WriterHarness) -> None:
    harness.writer.persist(persist(1))
    harness.writer.persist(persist(0, floor=0))
    harness.all_done()
    assert harness.store.appends == []
    assert harness.written[0] == 1


def test_compaction_runs_in_slices_after_writes(harness: WriterHarness) -> None:
    harness.store.left = [20, 10, 0]
    harness.store.gate.shut()
    harness.writer.persist(persist(1, 1))
    harness.store.gate.arrived()
    harness.writer.compact(Index(50))
    harness.writer.compact(Index(40))  # lower than the earlier request
    harness.store.gate.open()
    harness.all_done()
    while len(harness.compacted) < 3:
        harness.all_done()
    assert harness.compacted == [30, 40, 50]


def test_full_disk_acknowledges_nothing_until_space_is_freed(
    harness: WriterHarness, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(room, "FULL_SECONDS", 0.001)
    harness.store.full.set()
    with caplog.at_level(logging.WARNING, "p2p.raft.log_writer"):
        harness.writer.persist(persist(1, 1))
        for _ in range(3):
            assert harness.store.refused.acquire(timeout=SECONDS)
        assert (harness.writer.trouble, harness.written) == ("its disk is full", [])
        harness.store.full.clear()
        harness.all_done()
    assert (harness.writer.trouble, harness.written) == (None, [1])
    assert [record.levelname for record in caplog.records] == ["CRITICAL", "WARNING"]  # each logged once


def test_stop_on_a_full_disk_returns_and_writes_nothing_after_the_gap(harness: WriterHarness) -> None:
    """If space is freed during the stop, the second write must not succeed without the first."""
    harness.store.full.set()
    harness.writer.persist(persist(1, 1))
    assert harness.store.refused.acquire(timeout=SECONDS)
    harness.writer.do(lambda store: harness.store.full.clear())
    harness.writer.persist(persist(2, 2))
    harness.writer.stop()
    assert (harness.store.appends, harness.written, harness.fatal) == ([], [], [])
    assert harness.store.closed


def test_stop_completes_pending_writes_and_closes_the_store(harness: WriterHarness) -> None:
    harness.held_back(persist(2, 2))
    harness.writer.persist(persist(3, 3))
    harness.writer.stop()
    assert harness.written[-1] == 3
    assert harness.store.closed


@pytest.mark.parametrize("error", [OSError(5, "Input/output error"), AssertionError("hole")])
def test_any_other_failure_is_fatal_and_nothing_more_is_written(
    error: Exception, caplog: pytest.LogCaptureFixture
) -> None:
    harness = WriterHarness()
    harness.writer.start()
    harness.store.broken = error
    with caplog.at_level(logging.CRITICAL + 1, "p2p.raft.log_writer"):
        harness.writer.persist(persist(1, 1))
        assert harness.died.wait(SECONDS)
    harness.store.broken = None
    harness.writer.persist(persist(2, 2))
    harness.writer.stop()
    assert (harness.written, harness.store.appends) == ([], [])
    assert harness.fatal[0].startswith("journal: ")


def test_a_job_that_fails_is_fatal(caplog: pytest.LogCaptureFixture) -> None:
    harness = WriterHarness()
    harness.writer.start()

    def fails(store: Any) -> None:
        raise OSError("gone")

    with caplog.at_level(logging.CRITICAL + 1, "p2p.raft.log_writer"):
        harness.writer.do(fails)
        assert harness.died.wait(SECONDS)
    harness.writer.stop()
