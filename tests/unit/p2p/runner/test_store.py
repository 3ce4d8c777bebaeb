"""The runner's database of attempts, and its behaviour when writes fail."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import apsw
import pytest

from p2p.runner import recorder as recorder_module
from p2p.runner import store as store_module
from p2p.runner.attempts import EXITED, RunnerAttempt
from p2p.runner.protocol import StartSpec
from p2p.runner.recorder import AttemptRecorder
from p2p.runner.store import RunnerStore
from tests.support.patience import HUNG
from tests.support.platforms.small_disks import fill, small_disk


def attempt(job: str, state: str = "starting") -> RunnerAttempt:
    spec = StartSpec(job=job, attempt=1, argv=["true"], env={}, directory="/tmp/x")
    made = RunnerAttempt.from_spec(spec, "boot")
    made.state = state
    return made


@pytest.fixture
def store(tmp_path):
    store = RunnerStore(tmp_path)
    yield store
    store.close()


def commit(store, *, intents=(), changes=(), acks=()):
    return store.commit(intents=[a.row() for a in intents], changes=[a.row() for a in changes], acks=acks)


def test_record_round_trips(store, tmp_path):
    made = attempt("job")
    made.command = "caf\udce9"
    made.error = "caf\udce9"
    commit(store, intents=[made])
    (row,) = store.load()
    assert RunnerAttempt.from_row(row).row() == made.row()
    assert row[6] == "caf?", "the column is for display, so non-UTF-8 bytes are replaced"


def test_acknowledged_attempt_is_deleted_and_cannot_start_again(store):
    commit(store, intents=[attempt("a"), attempt("b")])
    commit(store, changes=[attempt("a", EXITED)])
    assert commit(store, intents=[attempt("a"), attempt("c")], acks=[("a", 1)]) == {("a", 1)}
    assert [row[0] for row in store.load()] == ["b", "c"]


def test_list_of_acknowledged_attempts_is_bounded_and_keeps_the_newest(store, monkeypatch):
    monkeypatch.setattr(store_module, "MAX_FORGOTTEN", 10)
    for index in range(100):
        commit(store, acks=[(f"job{index}", 1)])
    asked = [attempt(f"job{index}") for index in range(100)]
    assert commit(store, intents=asked) == {(f"job{index}", 1) for index in range(90, 100)}


def test_file_stays_small_however_many_attempts_pass(store, tmp_path, monkeypatch):
    monkeypatch.setattr(store_module, "MAX_FORGOTTEN", 1_000)
    for start in range(0, 20_000, 500):
        some = [attempt(f"job{index}", EXITED) for index in range(start, start + 500)]
        commit(store, changes=some)
        commit(store, acks=[a.key for a in some])
    assert sum(path.stat().st_size for path in tmp_path.iterdir()) < 10_000_000


def test_only_exits_are_synced_to_disk(store, monkeypatch):
    def synchronous() -> int:
        return store._db.execute("PRAGMA synchronous").fetchone()[0]

    commit(store, intents=[attempt("a")])
    assert synchronous() == 1
    commit(store, changes=[attempt("a", EXITED)])
    assert synchronous() == 2


def test_recording_starts_never_triggers_a_checkpoint(store, monkeypatch):
    """A checkpoint syncs the disk, which would block the event loop that records starts."""
    monkeypatch.setattr(store_module, "MAX_LOG_PAGES", 10)
    for n in range(30):
        commit(store, intents=[attempt(f"job{n}")])
    assert store._log_pages > 30
    commit(store, changes=[attempt("job1", EXITED)])
    assert store._log_pages < 10


def test_results_are_recorded_on_a_disk_that_stays_full(tmp_path):
    with small_disk(tmp_path, "size=1m"), closing(RunnerStore(tmp_path)) as store:
        jobs = [attempt(f"job{n}", EXITED) for n in range(50)]
        fill(tmp_path / "weights")
        for job in jobs:
            try:
                commit(store, changes=[job])
            except apsw.FullError:
                commit(store, changes=[job])  # as the recorder does
        assert len(store.load()) == len(jobs)


class Listener:
    def __init__(self) -> None:
        self.admitted: list[str] = []
        self.refused: list[tuple[str, str | None]] = []
        self.ended: list[str] = []
        self.all: list[RunnerAttempt] = []
        self.happened = asyncio.Event()

    def on_admitted(self, attempts):
        self.admitted += [a.job for a in attempts]
        self.happened.set()

    def on_refused(self, attempts, error):
        self.refused += [(a.job, error) for a in attempts]
        self.happened.set()

    def on_ended(self, attempts):
        self.ended += [a.job for a in attempts]
        self.happened.set()

    def every_attempt(self):
        return self.all

    async def until(self, holds):
        async with asyncio.timeout(HUNG):
            while not holds():
                self.happened.clear()
                await self.happened.wait()


class FailingStore:
    """Wraps a real store and raises the errors in `failures` first."""

    def __init__(self, store: RunnerStore, failures: list[Exception]) -> None:
        self._store, self._failures = store, failures

    def commit(self, **batch):
        if self._failures:
            raise self._failures.pop(0)
        return self._store.commit(**batch)

    def replace(self):
        self._store.replace()


@pytest.fixture
async def failing(store, monkeypatch):
    monkeypatch.setattr(recorder_module, "RETRY_SECONDS", 0.01)
    failures: list[Exception] = []
    listener = Listener()
    with ThreadPoolExecutor(1) as thread:
        made = AttemptRecorder(
            store=FailingStore(store, failures), thread=thread, listener=listener, log=lambda line: None
        )
        task = asyncio.create_task(made.run())
        yield made, listener, failures
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def test_full_disk_rejects_starts_and_delays_exit_reports(failing, store):
    recorder, listener, failures = failing
    failures += [apsw.FullError("database or disk is full"), OverflowError("a defect"), apsw.BusyError("locked")]
    recorder.intend([attempt("new")])
    recorder.change(ended := attempt("old", EXITED))
    await listener.until(lambda: listener.ended == ["old"])
    assert listener.refused[0][0] == "new" and "disk is full" in listener.refused[0][1]
    assert listener.admitted == [] and not failures and ended.durable
    assert [row[0] for row in store.load()] == ["old"]


async def test_database_corrupted_in_use_is_rebuilt_from_memory(failing, store, tmp_path):
    recorder, listener, failures = failing
    recorder.intend([attempt("before")])
    await listener.until(lambda: listener.admitted == ["before"])
    failures.append(apsw.CorruptError("database disk image is malformed"))
    listener.all = [attempt("before", "running"), last := attempt("last", EXITED)]
    recorder.change(last)
    await listener.until(lambda: listener.ended == ["last"])
    assert [row[0] for row in store.load()] == ["before", "last"]
    assert (tmp_path / "runner.db.broken").exists()


async def test_exit_is_reported_only_after_it_is_on_disk(failing):
    recorder, listener, failures = failing
    failures.append(apsw.IOError("disk I/O error"))
    made = attempt("job", EXITED)
    assert made.report().state == "running"
    recorder.change(made)
    await listener.until(lambda: bool(listener.ended))
    assert made.report().state == "exited"
