"""A full disk loses no data, whichever file hits it first. The node reports it and continues once there is space."""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import threading
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from io import FileIO, StringIO
from pathlib import Path
from typing import Any

import apsw
import pytest

from config.settings import Settings, load
from coordination.event_log import RotatingFile
from p2p import main
from p2p.features.on_node import FEATURES
from p2p.node import Node
from p2p.node.output import NodeLog
from p2p.raft.effects import Config, SnapshotMeta, StateDigest
from p2p.raft.journal import checkpoints, snapshot
from p2p.raft.replica import Applied, InstallFailed
from p2p.raft.state_applier import SnapshotPolicy, StateApplier, Unknown
from p2p.raft.storage import DiskFull, lock, room
from p2p.raft.storage.room import is_full
from p2p.runner.daemon import write_log
from p2p.startup import respawn
from p2p.system.ids import ClusterId, Index, Term
from tests.support.nodes import wait_until
from tests.unit.coordination.drive import Queue, connection, dump, new_job
from tests.unit.p2p.raft.driving import SECONDS, DriverHarness, WatchedMachine

NO_ROOM = OSError(errno.ENOSPC, "No space left on device")


class SmallDisk(WatchedMachine):
    """A state machine that fails with ENOSPC while `full` is set, like the queue. `refused` counts the failures."""

    def __init__(self) -> None:
        super().__init__([])
        self.full = threading.Event()
        self.refused = threading.Semaphore(0)

    def apply_batch(self, entries: Iterable[tuple[int, int, bytes]]) -> list[tuple[Any, list[Any]]]:
        if self.full.is_set():
            self.refused.release()
            raise NO_ROOM
        return super().apply_batch(entries)


@pytest.fixture(autouse=True)
def soon(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(room, "FULL_SECONDS", 0.001)


@pytest.fixture
def machine() -> SmallDisk:
    return SmallDisk()


@pytest.fixture
def harness(machine: SmallDisk) -> Iterator[DriverHarness]:
    harness = DriverHarness(machine=machine).start()
    yield harness
    harness.stop()
    assert harness.fatal == []


# -- the queue --------------------------------------------------------------------------------------------------------


def test_entries_that_hit_a_full_disk_change_nothing_and_can_be_reapplied(tmp_path: Path) -> None:
    small, whole = Queue(str(tmp_path / "small.db")), Queue(str(tmp_path / "whole.db"))
    for queue in (small, whole):
        queue.submit(new_job("first"))
    db = connection(small.state)
    seen = small.state.lanes.changed(10).upto
    pages = db.execute("PRAGMA page_count").fetchone()
    db.execute(f"PRAGMA max_page_count={pages[0] + 4}").fetchall()  # type: ignore[index]
    jobs = [new_job(f"job{n}", requires=f'{{"cpus":{n}.0}}', spec=bytes(2_000)) for n in range(1, 40)]
    before = dump(small.state)
    with pytest.raises(OSError, match="no room") as failed:
        small.submit(*jobs)
    assert is_full(failed.value)
    assert (dump(small.state), small.state.applied_index, small.state.pending_total) == (before, 1, 1)
    db.execute("PRAGMA max_page_count=1000000").fetchall()
    small.entries.pop()
    for queue in (small, whole):
        queue.submit(*jobs)
        queue.claim("job7")
    assert dump(small.state) == dump(whole.state)
    assert small.state.pending_total == whole.state.pending_total == 39
    assert len(small.state.lanes.changed(10, seen).lanes) == len(whole.state.lanes.changed(10).lanes)
    small.state.close()
    whole.state.close()


def test_leader_steps_down_while_its_queue_has_no_space(harness: DriverHarness, machine: SmallDisk) -> None:
    machine.full.set()
    asked = harness.propose(b"1")
    assert machine.refused.acquire(timeout=SECONDS)
    wait_until(lambda: (harness.driver.view.role, harness.driver.view.unfit) == ("follower", "its disk is full"))
    assert not asked.done()
    machine.full.clear()
    assert asked.result(SECONDS)[1] == b"1", "the committed entry is applied and gets its response"
    wait_until(lambda: harness.driver.view.established and not harness.driver.view.unfit)
    assert harness.proposed(b"2")[0][1] == b"2"


@pytest.mark.system
def test_entries_unapplied_at_a_stop_are_applied_after_the_restart(machine: SmallDisk) -> None:
    harness = DriverHarness(machine=machine).start()
    machine.full.set()
    asked = harness.propose(b"1")
    assert machine.refused.acquire(timeout=SECONDS)
    harness.stop()
    assert isinstance(asked.exception(SECONDS), Unknown)
    assert (harness.fatal, machine.closed) == ([], True)
    machine.full.clear()
    again = DriverHarness(harness.log, machine).start()
    again.stop()
    assert machine.bodies == [b"1"]


# -- the journal ------------------------------------------------------------------------------------------------------


def test_other_journal_writes_wait_for_space_too(harness: DriverHarness) -> None:
    tries = iter([DiskFull("no room"), None])

    def join(cluster: ClusterId) -> None:
        if error := next(tries):
            raise error

    harness.log.join = join  # type: ignore[method-assign]
    harness.driver.join(ClusterId("c")).result(SECONDS)


def test_compaction_on_a_full_disk_is_not_fatal(harness: DriverHarness) -> None:
    def compact(upto: Index) -> int:
        raise DiskFull("no room")

    harness.log.compact = compact  # type: ignore[method-assign]
    harness.driver._writer.compact(Index(1))
    assert harness.proposed(b"1")[0][1] == b"1"


# -- snapshots --------------------------------------------------------------------------------------------------------


def test_snapshot_on_a_full_disk_leaves_no_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    queue = Queue(str(tmp_path / "state.db"))
    queue.submit(new_job("a"))

    def full(path: Path) -> str:
        assert path.exists()
        raise apsw.FullError("database or disk is full")

    monkeypatch.setattr(snapshot, "_sha256", full)
    with pytest.raises(OSError, match="no room") as failed:
        snapshot.take(tmp_path / "state.db", tmp_path / "snapshots")
    assert is_full(failed.value)
    assert list((tmp_path / "snapshots").iterdir()) == []
    queue.state.close()


def test_failed_snapshot_install_leaves_the_state_unchanged(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "state.db").write_bytes(b"old")
    (tmp_path / "new.db").write_bytes(b"new")

    def full(*_: Any) -> None:
        raise NO_ROOM

    monkeypatch.setattr("os.posix_fallocate", full)
    with pytest.raises(OSError, match="No space"):
        snapshot._replace_state(tmp_path / "new.db", tmp_path / "state.db")
    assert sorted(path.name for path in tmp_path.iterdir()) == ["new.db", "state.db"]
    assert (tmp_path / "state.db").read_bytes() == b"old"


def test_follower_without_space_for_a_snapshot_reports_itself_unfit(machine: SmallDisk) -> None:
    fetched: Future[Path] = Future()
    fetched.set_exception(NO_ROOM)
    harness = DriverHarness(machine=machine, download=lambda *_: fetched).start()
    meta = SnapshotMeta(Index(7), Term(1), Config(), b"", "state-7-1.db", 1, "")
    harness.driver._put(lambda: harness.driver._install(harness.replica.me, meta))
    wait_until(lambda: harness.driver.view.unfit == "its disk is full")
    harness.driver._put(Applied(harness.driver.applied_index, StateDigest(0, 0)))
    wait_until(lambda: not harness.driver.view.unfit)
    harness.stop()


def test_cancelled_download_counts_as_failed(machine: SmallDisk, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the follower would wait for it forever and accept no other snapshot."""
    fetched: Future[Path] = Future()
    fetched.cancel()
    harness = DriverHarness(machine=machine, download=lambda *_: fetched).start()
    put: list[Any] = []
    monkeypatch.setattr(harness.driver, "_put", put.append)
    harness.driver._install(harness.replica.me, SnapshotMeta(Index(7), Term(1), Config(), b"", "state-7-1.db", 1, ""))
    monkeypatch.undo()
    harness.stop()
    assert isinstance(put[0], InstallFailed)


def test_snapshot_install_waits_for_space_but_does_not_block_a_stop(
    tmp_path: Path, machine: SmallDisk, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checkpoints, "LOG_BYTES", 1)
    (tmp_path / "snapshots").mkdir()
    setup = SnapshotPolicy(tmp_path / "state.db", tmp_path / "snapshots", 10**9, 10**9, lambda _: None, lambda *_: None)
    fatal: list[str] = []
    applier = StateApplier(machine, on_events=print, applied=lambda *_: None, fatal=fatal.append, snapshots=setup)
    tried = threading.Semaphore(0)

    def full(*_: Any) -> None:
        tried.release()
        machine.log_bytes = 1
        raise NO_ROOM

    monkeypatch.setattr(snapshot, "install", full)
    applier.start()
    applier.install(tmp_path / "new.db", SnapshotMeta(Index(7), Term(1), Config(), b"", "new.db", 1, ""), pytest.fail)
    for _ in range(2):
        assert tried.acquire(timeout=SECONDS)
    applier.stop()
    assert fatal == []


def test_log_reset_on_a_full_disk_does_not_block_a_stop(
    tmp_path: Path, machine: SmallDisk, monkeypatch: pytest.MonkeyPatch
) -> None:
    fetched: Future[Path] = Future()
    fetched.set_result(tmp_path / "state-7-1.db")
    monkeypatch.setattr(snapshot, "install", lambda *_: None)
    (tmp_path / "state.db").touch()
    folders = {"state_path": tmp_path / "state.db", "snapshots": tmp_path}
    harness = DriverHarness(machine=machine, download=lambda *_: fetched, **folders).start()
    tried = threading.Semaphore(0)

    def reset(*_: Any) -> None:
        tried.release()
        raise DiskFull("no room")

    harness.log.reset = reset  # type: ignore[method-assign]
    meta = SnapshotMeta(Index(7), Term(1), Config(), b"", "state-7-1.db", 1, "")
    harness.driver._put(lambda: harness.driver._install(harness.replica.me, meta))
    assert tried.acquire(timeout=SECONDS)
    harness.stop()
    assert harness.fatal == []


def test_file_system_without_fallocate_is_assumed_to_have_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def cannot(*_: Any) -> None:
        raise OSError(errno.EOPNOTSUPP, "Operation not supported")

    monkeypatch.setattr("os.posix_fallocate", cannot)
    room.take_room(tmp_path, 1 << 60)


# -- startup and logging -----------------------------------------------------------------------------------------------


class Starting:
    """A fake node. Each start calls the next of `starts`."""

    def __init__(self, *starts: Callable[[], None], told: bool = False) -> None:
        self.starts, self.told, self.count = iter(starts), told, 0

    def __call__(self, settings: Settings, features: object, founding_objection: str) -> Starting:
        return self

    async def run(self, *, ready: Any) -> None:
        self.count += 1
        next(self.starts)()

    async def stops_within(self, seconds: float) -> bool:
        return self.told


def raising(error: Exception) -> Callable[[], None]:
    def start() -> None:
        raise error

    return start


def test_start_on_a_full_disk_waits_for_space_and_logs_once(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    node = Starting(raising(NO_ROOM), raising(DiskFull("raft.db")), lambda: None)
    monkeypatch.setattr(main, "Node", node)
    with caplog.at_level(logging.WARNING):
        asyncio.run(main._run(load([])))
    assert node.count == 3
    assert ["the disk is full" in record.getMessage() for record in caplog.records] == [True]


def test_start_that_waits_for_space_can_be_stopped(monkeypatch: pytest.MonkeyPatch) -> None:
    node = Starting(raising(NO_ROOM), told=True)
    monkeypatch.setattr(main, "Node", node)
    asyncio.run(main._run(load([])))
    assert node.count == 1


def test_a_start_that_fails_for_another_reason_does_not_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(main, "Node", Starting(raising(OSError(errno.EIO, "Input/output error"))))
    with pytest.raises(OSError, match="Input/output"):
        asyncio.run(main._run(load([])))


async def test_first_start_without_space_for_its_folders_waits_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: Any, **__: Any) -> None:
        raise NO_ROOM

    node = Node(load(["--data-dir", str(tmp_path / "new")]), FEATURES)
    monkeypatch.setattr(Path, "mkdir", full)
    with pytest.raises(OSError, match="No space") as failed:
        await node.start()
    assert is_full(failed.value)


def test_a_log_on_a_full_disk_can_be_closed(tmp_path: Path) -> None:
    (tmp_path / "events.log").symlink_to("/dev/full")
    file = RotatingFile(tmp_path / "events.log")
    with pytest.raises(OSError, match="No space"):
        file.write("a line\n")
    file.close()


def test_a_disk_that_becomes_full_leaves_no_half_line_in_a_log(tmp_path: Path) -> None:
    """The kernel writes as much as fits. The next line must not be appended to the partial one."""

    class Scarce(FileIO):
        def write(self, data: Any, /) -> int:
            return super().write(data[:15])

    file = RotatingFile(tmp_path / "events.log")
    file.write("before\n")
    file._file, roomy = Scarce(tmp_path / "events.log", "ab"), file._file
    with pytest.raises(OSError, match="No space") as failed:
        file.write("one line\na second\n")
    assert is_full(failed.value)
    file._file.close()
    file._file = roomy
    file.write("after\n")
    file.close()
    assert (tmp_path / "events.log").read_text() == "before\none line\nafter\n"


def test_log_write_on_a_full_disk_prints_no_traceback(capsys: pytest.CaptureFixture[str]) -> None:
    """The traceback would go to the same full file."""

    class Full(StringIO):
        def write(self, text: str, /) -> int:
            raise NO_ROOM

    log = NodeLog(Full())
    log.handle(logging.makeLogRecord({"msg": "a line"}))
    assert capsys.readouterr().err == ""
    log.handle(logging.makeLogRecord({"msg": "%d", "args": ("our own mistake",)}))
    assert "our own mistake" in capsys.readouterr().err


def test_runner_survives_a_full_log_disk() -> None:
    """If the runner exited, the node's jobs would die with it."""
    stderr, full = os.dup(2), os.open("/dev/full", os.O_WRONLY)
    try:
        os.dup2(full, 2)
        write_log("cannot record: database or disk is full")
    finally:
        os.dup2(stderr, 2)
        os.close(stderr)
        os.close(full)


def test_respawn_survives_a_full_log_disk() -> None:
    respawn.NodeSupervisor("test", [], respawn.RestartRule(), Path("/dev/full"), None).say("the node died")


def test_the_lock_is_taken_on_a_full_disk(tmp_path: Path) -> None:
    (tmp_path / lock.NAME).symlink_to("/dev/full")
    held = lock.take(tmp_path)
    assert held is not None
    held.close()
