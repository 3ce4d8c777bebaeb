"""Snapshots of the queue: consistency under writes, verification, retention, transfer and log compaction."""

from __future__ import annotations

import hashlib
import itertools
import json
import random
import tempfile
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import apsw
import pytest

from coordination.queue import commands as c
from coordination.queue.state_machine import QueueState
from p2p.raft.driver import Driver, boot_seconds
from p2p.raft.effects import Config, Entry, HardState, SnapshotMeta
from p2p.raft.journal import snapshot
from p2p.raft.replica import Replica
from p2p.system.ids import ClusterId, Index, Term, VoterId
from tests.simulation.workload import Workload, dump, dump_file, new_job, replayed
from tests.support.in_memory.memory_log import MemoryLog
from tests.support.nodes import wait_until
from tests.unit.p2p.raft.driving import NODE, SECONDS

pytestmark = pytest.mark.system

Entries = list[tuple[int, int, bytes]]


def filled(path: Path, upto: int, seed: int = 0) -> tuple[QueueState, Entries, Workload]:
    """Returns a queue with `upto` random entries applied, the entries, and their workload."""
    state, work, entries = QueueState(str(path)), Workload(random.Random(seed)), []
    while state.applied_index < upto:
        entries.append((state.applied_index + 1, 1, c.encode(work.next(state))))
        state.apply_batch(entries[-1:])
    return state, entries, work


# -- take and restore -------------------------------------------------------------------------------------------------


def test_a_snapshot_holds_the_state_at_its_index(tmp_path: Path) -> None:
    state, entries, _ = filled(tmp_path / "state.db", 60)
    made = snapshot.take(tmp_path / "state.db", tmp_path / "snapshots")
    assert (made.at_index, made.term, made.path.name) == (60, 1, "state-60-1.db")
    state.apply_batch([(61, 1, c.encode(c.Submit(2_000_000_000_000, (new_job("late"),), "", "")))])
    state.close()
    assert snapshot.restore(tmp_path / "snapshots", tmp_path / "other.db") == made
    restored = QueueState(str(tmp_path / "other.db"))
    assert restored.applied_index == 60
    assert dump(restored._db) == replayed(entries)
    restored.close()


def test_a_snapshot_is_consistent_while_the_queue_is_written(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot, "PAGES_A_STEP", 1)
    state, entries, work = filled(tmp_path / "state.db", 100)
    made: list[snapshot.Snapshot] = []

    def take() -> None:
        for _ in range(5):
            made.append(snapshot.take(tmp_path / "state.db", tmp_path / "snapshots"))

    thread = threading.Thread(target=take)
    thread.start()
    while thread.is_alive():
        entries.append((state.applied_index + 1, 1, c.encode(work.next(state))))
        state.apply_batch(entries[-1:])
        if state.applied_index % 50 == 0:
            state.checkpoint()
    thread.join()
    state.close()
    assert made[-1].at_index > 100
    for kept in snapshot.listed(tmp_path / "snapshots"):
        assert dump_file(kept.path) == replayed(entries[: kept.at_index])


def test_the_newest_two_are_kept(tmp_path: Path) -> None:
    state, _, work = filled(tmp_path / "state.db", 5)
    for upto in (5, 6, 7, 8):
        while state.applied_index < upto:
            state.apply_batch([(state.applied_index + 1, 1, c.encode(work.next(state)))])
        snapshot.take(tmp_path / "state.db", tmp_path / "snapshots")
    state.close()
    assert [kept.at_index for kept in snapshot.listed(tmp_path / "snapshots")] == [8, 7]
    assert len(list((tmp_path / "snapshots").iterdir())) == 4


def two_snapshots(tmp_path: Path) -> tuple[snapshot.Snapshot, snapshot.Snapshot]:
    state, _, work = filled(tmp_path / "state.db", 20)
    older = snapshot.take(tmp_path / "state.db", tmp_path / "snapshots")
    for index in range(21, 31):
        state.apply_batch([(index, 1, c.encode(work.next(state)))])
    newer = snapshot.take(tmp_path / "state.db", tmp_path / "snapshots")
    state.close()
    return older, newer


def truncate(path: Path) -> None:
    path.write_bytes(path.read_bytes()[:5_000])


def flip(path: Path) -> None:
    body = bytearray(path.read_bytes())
    body[len(body) // 2] ^= 4
    path.write_bytes(body)


def spoil_hash(path: Path) -> None:
    path.with_suffix(".sha256").write_bytes(b"\xff\xfe nonsense")


def lose_hash(path: Path) -> None:
    path.with_suffix(".sha256").unlink()


@pytest.mark.parametrize("damage", [truncate, flip, spoil_hash, lose_hash, Path.unlink])
def test_corrupt_newest_snapshot_falls_back_to_the_older(tmp_path: Path, damage: Any) -> None:
    older, newer = two_snapshots(tmp_path)
    damage(newer.path)
    assert snapshot.restore(tmp_path / "snapshots", tmp_path / "state.db") == older
    restored = QueueState(str(tmp_path / "state.db"))
    assert restored.applied_index == older.at_index
    restored.close()


def test_restore_changes_nothing_if_both_snapshots_are_corrupt(tmp_path: Path) -> None:
    for made in two_snapshots(tmp_path):
        flip(made.path)
    before = (tmp_path / "state.db").read_bytes()
    assert snapshot.restore(tmp_path / "snapshots", tmp_path / "state.db") is None
    assert (tmp_path / "state.db").read_bytes() == before


def test_corrupt_database_with_a_valid_hash_is_not_restored(tmp_path: Path) -> None:
    older, newer = two_snapshots(tmp_path)
    body = bytearray(newer.path.read_bytes())
    body[4096:8192] = b"\xaa" * 4096
    newer.path.write_bytes(body)
    newer.path.with_suffix(".sha256").write_text(snapshot._sha256(newer.path))
    assert snapshot.restore(tmp_path / "snapshots", tmp_path / "state.db") == older


def test_a_restore_leaves_no_write_ahead_log_of_the_old_state(tmp_path: Path) -> None:
    two_snapshots(tmp_path)
    state, _, _ = filled(tmp_path / "broken.db", 10, seed=5)
    state._db.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
    state._db.close(True)
    assert (tmp_path / "broken.db-wal").stat().st_size
    snapshot.restore(tmp_path / "snapshots", tmp_path / "broken.db")
    restored = QueueState(str(tmp_path / "broken.db"))
    assert restored.applied_index == 30
    restored.close()


def test_no_snapshots_restore_nothing(tmp_path: Path) -> None:
    assert snapshot.listed(tmp_path / "none") == []
    assert snapshot.restore(tmp_path / "none", tmp_path / "state.db") is None


def test_leftovers_of_an_interrupted_snapshot_are_ignored(tmp_path: Path) -> None:
    state, entries, _ = filled(tmp_path / "state.db", 12)
    folder = tmp_path / "snapshots"
    folder.mkdir()
    for side in ("", "-journal", "-wal", "-shm"):
        (folder / f"unfinished.db{side}").write_bytes(b"half a page" * 400)
    (folder / "state-99-1.db").write_bytes(b"no hash beside it")
    made = snapshot.take(tmp_path / "state.db", folder)
    state.close()
    assert [s.path for s in snapshot.listed(folder)] == [made.path]
    assert dump_file(made.path) == replayed(entries)


def test_snapshot_can_be_abandoned(tmp_path: Path) -> None:
    state, _, _ = filled(tmp_path / "state.db", 10)
    with pytest.raises(snapshot.SnapshotAbandoned):
        snapshot.take(tmp_path / "state.db", tmp_path / "snapshots", give_up=lambda: True)
    state.close()
    assert snapshot.listed(tmp_path / "snapshots") == []


# -- offering to a follower -------------------------------------------------------------------------------------------

CONFIG = Config((VoterId("n1@d1"), VoterId("n2@d2")), (VoterId("ö@d3"),))
CHAIN = bytes(range(16))


def described(index: int) -> tuple[bytes, Config]:
    return CHAIN, CONFIG


def offered(folder: Path, upto: int = 40, seed: int = 0) -> SnapshotMeta:
    """Creates a leader's directory with one snapshot, and returns its offer."""
    folder.mkdir(parents=True, exist_ok=True)
    state, _, _ = filled(folder / "state.db", upto, seed)
    snapshot.take(folder / "state.db", folder / "snapshots", describe=described)
    state.close()
    offer = snapshot.offerable(folder / "snapshots")
    assert offer is not None
    return offer


def test_offer_contains_the_snapshot_metadata(tmp_path: Path) -> None:
    offer = offered(tmp_path)
    file = tmp_path / "snapshots" / "state-40-1.db"
    assert offer == (40, 1, CONFIG, CHAIN, file.name, file.stat().st_size, snapshot._sha256(file))


def test_snapshot_without_metadata_is_restorable_but_not_offered(tmp_path: Path) -> None:
    offer = offered(tmp_path)
    asked = []

    def unknown(index: int) -> None:
        asked.append(index)

    state = QueueState(str(tmp_path / "state.db"))
    state.apply_batch([(41, 1, c.encode(c.Submit(2_000_000_000_000, (new_job("late"),), "", "")))])
    state.close()
    newest = snapshot.take(tmp_path / "state.db", tmp_path / "snapshots", describe=unknown)
    assert asked == [41]
    assert snapshot.offerable(tmp_path / "snapshots") == offer, "the older snapshot is offered instead"
    assert snapshot.restore(tmp_path / "snapshots", tmp_path / "other.db") == newest


def test_retaken_snapshot_does_not_reuse_old_metadata(tmp_path: Path) -> None:
    offered(tmp_path)
    snapshot.take(tmp_path / "state.db", tmp_path / "snapshots")
    assert snapshot.offerable(tmp_path / "snapshots") is None


@pytest.mark.parametrize(
    "body",
    [b"", b"\xff", b"[]", b"{}", b"null", {"format": 2}, {"name": "state-41-1.db"}]
    + [{key: "../state.db"} for key in ("index", "size", "config", "chain", "name")],
)
def test_snapshot_with_corrupt_metadata_is_not_offered(tmp_path: Path, body: Any) -> None:
    offered(tmp_path)
    path = tmp_path / "snapshots" / "state-40-1.meta"
    path.write_bytes(body if isinstance(body, bytes) else json.dumps(json.loads(path.read_bytes()) | body).encode())
    assert snapshot.offerable(tmp_path / "snapshots") is None


def test_truncated_snapshot_is_not_offered(tmp_path: Path) -> None:
    offered(tmp_path)
    truncate(tmp_path / "snapshots" / "state-40-1.db")
    assert snapshot.offerable(tmp_path / "snapshots") is None
    assert snapshot.offerable(tmp_path / "none") is None


def test_old_snapshot_is_deleted_with_its_metadata(tmp_path: Path) -> None:
    state, _, work = filled(tmp_path / "state.db", 10)
    for upto in (10, 20, 30):
        for index in range(state.applied_index + 1, upto + 1):
            state.apply_batch([(index, 1, c.encode(work.next(state)))])
        snapshot.take(tmp_path / "state.db", tmp_path / "snapshots", describe=described)
    state.close()
    names = sorted(path.name for path in (tmp_path / "snapshots").iterdir())
    assert names == [f"state-{n}-1.{ending}" for n in (20, 30) for ending in ("db", "meta", "sha256")]


def test_chunks_reassemble_the_file_and_end_with_an_empty_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    offer = offered(tmp_path)
    monkeypatch.setattr(snapshot, "CHUNK_BYTES", 10_000)
    whole = (tmp_path / "snapshots" / offer.name).read_bytes()
    chunks = []
    while chunk := snapshot.read_chunk(tmp_path / "snapshots", offer.name, sum(map(len, chunks)), 1 << 30):
        chunks.append(chunk)
    assert b"".join(chunks) == whole
    assert max(map(len, chunks)) == 10_000
    assert snapshot.read_chunk(tmp_path / "snapshots", offer.name, 5, 3) == whole[5:8]
    assert snapshot.read_chunk(tmp_path / "snapshots", offer.name, 1 << 50, 10) == b""


@pytest.mark.parametrize(
    ("name", "offset", "length"),
    [
        ("../state.db", 0, 10),
        ("state.db", 0, 10),
        ("", 0, 10),
        (".", 0, 10),
        ("state-40-1.db\n", 0, 10),
        ("state-40-1.sha256", 0, 10),
        ("/state-40-1.db", 0, 10),
        ("state-٤٠-1.db", 0, 10),
        ("state-41-1.db", 0, 10),
        ("state-42-1.db", 0, 10),
        ("state-40-1.db", -1, 10),
        ("state-40-1.db", 0, -1),
    ],
)
def test_peers_can_read_only_finished_snapshots(tmp_path: Path, name: str, offset: int, length: int) -> None:
    offered(tmp_path)
    (tmp_path / "snapshots" / "state-41-1.db").write_bytes(b"no hash beside it")
    (tmp_path / "snapshots" / "state-42-1.sha256").write_bytes(b"a hash alone")
    with pytest.raises(snapshot.NoSuchSnapshot):
        snapshot.read_chunk(tmp_path / "snapshots", name, offset, length)


def test_snapshot_files_are_synced_before_the_final_rename(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    trace: list[str] = []
    real_sync, real_replace = snapshot.sync, Path.replace

    def sync(path: Path) -> None:
        trace.append(f"sync {path.name}")
        real_sync(path)

    def replace(path: Path, target: Path) -> Path:
        trace.append(f"rename {path.name}")
        return real_replace(path, target)

    monkeypatch.setattr(snapshot, "sync", sync)
    monkeypatch.setattr(Path, "replace", replace)
    beside = ["sync state-40-1.sha256", "sync state-40-1.meta"]
    offer = offered(tmp_path / "leader")
    assert trace == [*beside, "sync unfinished.db", "rename unfinished.db", "sync snapshots"]
    incoming = snapshot.Incoming(tmp_path / "mine", offer)
    fetch(tmp_path / "leader", incoming)
    trace.clear()
    incoming.finish()
    partial = incoming._partial.name
    assert trace == [*beside, f"sync {partial}", f"rename {partial}", "sync mine"]


# -- fetching ---------------------------------------------------------------------------------------------------------


def fetch(leader: Path, incoming: snapshot.Incoming, step: int = 30_000, upto: int | None = None) -> None:
    while incoming.offset < (incoming.meta.size if upto is None else upto):
        incoming.write(snapshot.read_chunk(leader / "snapshots", incoming.meta.name, incoming.offset, step))


def left_in(folder: Path) -> list[str]:
    return sorted(path.name for path in folder.iterdir())


def test_fetched_snapshot_can_be_offered_and_restored(tmp_path: Path) -> None:
    offer = offered(tmp_path / "leader")
    mine = tmp_path / "mine"
    incoming = snapshot.Incoming(mine, offer)
    assert incoming.offset == 0
    fetch(tmp_path / "leader", incoming)
    path = incoming.finish()
    assert path.read_bytes() == (tmp_path / "leader/snapshots" / offer.name).read_bytes()
    assert left_in(mine) == ["state-40-1.db", "state-40-1.meta", "state-40-1.sha256"]
    assert snapshot.offerable(mine) == offer
    restored = snapshot.restore(mine, tmp_path / "state.db")
    assert restored is not None and restored.path == path


def test_fetch_resumes_after_a_restart_and_deletes_other_partial_files(tmp_path: Path) -> None:
    older, offer = offered(tmp_path / "older", 30, 1), offered(tmp_path / "leader")
    mine = tmp_path / "mine"
    fetch(tmp_path / "older", snapshot.Incoming(mine, older), upto=50_000)
    fetch(tmp_path / "leader", snapshot.Incoming(mine, offer), upto=50_000)
    assert len(left_in(mine)) == 1
    again = snapshot.Incoming(mine, offer)
    assert 50_000 <= again.offset < offer.size
    fetch(tmp_path / "leader", again)
    assert snapshot._sha256(again.finish()) == offer.sha256


def test_fetching_does_not_touch_finished_snapshots(tmp_path: Path) -> None:
    mine, offer = offered(tmp_path / "mine", 20, 1), offered(tmp_path / "leader")
    incoming = snapshot.Incoming(tmp_path / "mine/snapshots", offer)
    fetch(tmp_path / "leader", incoming)
    incoming.finish()
    assert [s.at_index for s in snapshot.listed(tmp_path / "mine/snapshots")] == [40, 20]
    assert snapshot.offerable(tmp_path / "mine/snapshots") == offer != mine


def test_fetched_snapshot_is_kept_even_if_two_newer_ones_exist(tmp_path: Path) -> None:
    for upto in (50, 60):
        offered(tmp_path / "mine", upto, seed=upto)
        (tmp_path / "mine/state.db").unlink()
    offer = offered(tmp_path / "leader")
    incoming = snapshot.Incoming(tmp_path / "mine/snapshots", offer)
    fetch(tmp_path / "leader", incoming)
    assert incoming.finish().exists()


def not_a_database(offer: SnapshotMeta, body: bytes) -> tuple[SnapshotMeta, bytes]:
    body = b"q" * len(body)
    return offer._replace(sha256=hashlib.sha256(body).hexdigest()), body


def damaged_inside(offer: SnapshotMeta, body: bytes) -> tuple[SnapshotMeta, bytes]:
    body = body[:-4096] + b"\xaa" * 4096
    return offer._replace(sha256=hashlib.sha256(body).hexdigest()), body


def another_database(offer: SnapshotMeta, body: bytes) -> tuple[SnapshotMeta, bytes]:
    with tempfile.TemporaryDirectory() as folder:
        db = apsw.Connection(f"{folder}/other.db")
        db.execute("CREATE TABLE other (x)")
        db.close()
        body = Path(folder, "other.db").read_bytes()
    return offer._replace(sha256=hashlib.sha256(body).hexdigest(), size=len(body)), body


BAD_FETCHES: dict[str, Any] = {
    "too short": lambda offer, body: (offer, body[:-1]),
    "a flipped bit": lambda offer, body: (offer, body[:-1] + bytes([body[-1] ^ 1])),
    "no database": not_a_database,
    "corrupt pages": damaged_inside,
    "no state": another_database,
    "another index": lambda offer, body: (offer._replace(index=41, name="state-41-1.db"), body),
    "another term": lambda offer, body: (offer._replace(term=2, name="state-40-2.db"), body),
}


@pytest.mark.parametrize("spoil", BAD_FETCHES.values(), ids=BAD_FETCHES)
def test_download_that_differs_from_the_offer_is_rejected_and_deleted(tmp_path: Path, spoil: Any) -> None:
    offer = offered(tmp_path / "leader")
    offer, body = spoil(offer, (tmp_path / "leader/snapshots" / offer.name).read_bytes())
    incoming = snapshot.Incoming(tmp_path / "mine", offer)
    incoming.write(body)
    with pytest.raises(snapshot.BadSnapshot):
        incoming.finish()
    assert left_in(tmp_path / "mine") == []
    assert snapshot.Incoming(tmp_path / "mine", offer).offset == 0


def test_data_beyond_the_offered_size_is_rejected(tmp_path: Path) -> None:
    offer = offered(tmp_path / "leader")
    incoming = snapshot.Incoming(tmp_path / "mine", offer)
    fetch(tmp_path / "leader", incoming)
    with pytest.raises(snapshot.BadSnapshot):
        incoming.write(b"!")
    (tmp_path / "mine" / incoming._partial.name).write_bytes(bytes(offer.size + 1))
    assert snapshot.Incoming(tmp_path / "mine", offer).offset == 0


@pytest.mark.parametrize(
    "wrong",
    [
        {"name": "../../state.db"},
        {"name": "state-41-1.db"},
        {"index": -40, "name": "state--40-1.db"},
        {"sha256": "../../x"},
        {"sha256": ""},
        {"size": 0},
    ],
)
def test_invalid_offer_is_rejected(tmp_path: Path, wrong: dict[str, Any]) -> None:
    offer = offered(tmp_path / "leader")
    with pytest.raises(snapshot.BadSnapshot):
        snapshot.Incoming(tmp_path / "mine", offer._replace(**wrong))
    assert not (tmp_path / "mine").exists()


# -- installing --------------------------------------------------------------------------------------------------------


class Cut(Exception):
    """A simulated power failure."""


def power_cut(*_: Any) -> None:
    raise Cut


class Follower:
    """A follower's directory: a state with an uncheckpointed write-ahead log, a lagging journal, and a fetched
    snapshot."""

    def __init__(self, folder: Path) -> None:
        self.offer = offered(folder / "leader")
        self.state, self.snapshots = folder / "mine/state.db", folder / "mine/snapshots"
        incoming = snapshot.Incoming(self.snapshots, self.offer)
        fetch(folder / "leader", incoming)
        self.incoming = incoming.finish()
        state, _, _ = filled(self.state, 10, seed=5)
        state._db.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
        state._db.close(True)
        self.log = MemoryLog(NODE)
        self.log.load(applied=Index(0))
        entries = [Entry(Index(n), Term(1), b"") for n in range(1, 16)]
        self.log.append(entries, HardState(Term(1), None), Index(10))

    def install(self) -> None:
        """Installs the snapshot as a running node does."""
        marker = snapshot.marker_in(self.snapshots)
        snapshot.install(self.incoming, self.state, marker, self.offer)
        self._finish(self.offer)

    def start(self) -> SnapshotMeta | None:
        """Resumes a pending install, as a node does at startup."""
        pending = snapshot.resume_install(self.snapshots, self.state)
        if pending is not None:
            self._finish(pending)
        return pending

    def _finish(self, meta: SnapshotMeta) -> None:
        self.log.reset(meta.index, meta.term, meta.chain, meta.config)
        snapshot.finish_install(snapshot.marker_in(self.snapshots))

    def where(self) -> tuple[int, int]:
        """Returns the (applied index, last log index) that a starting node would find."""
        state = QueueState(str(self.state))
        applied = state.applied_index
        state.close()
        return applied, self.log.load(applied=Index(applied)).last


def test_an_installed_snapshot_is_the_state_and_the_base_of_the_log(tmp_path: Path) -> None:
    follower = Follower(tmp_path)
    follower.install()
    assert follower.where() == (40, 40)
    loaded = follower.log.load(applied=Index(40))
    assert (loaded.base, loaded.base_term, loaded.base_config) == (40, 1, CONFIG)
    assert follower.log.chain_at(Index(40)) == CHAIN
    assert dump_file(follower.state) == dump_file(tmp_path / "leader/state.db")
    assert follower.start() is None
    assert snapshot.pending_install(follower.snapshots) is None
    assert not follower.state.with_suffix(".incoming").exists()


def cut_at(n: int, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Cuts the power after `n` disk operations. Returns a list that records the operations as they complete."""
    done: list[str] = []

    def watched(name: str, real: Any) -> Any:
        def call(*arguments: Any, **more: Any) -> Any:
            if len(done) == n:
                raise Cut
            done.append(name)
            return real(*arguments, **more)

        return call

    for owner, name in (
        (snapshot, "sync"),
        (snapshot.shutil, "copyfile"),
        (Path, "replace"),
        (Path, "unlink"),
        (Path, "write_text"),
        (MemoryLog, "reset"),
    ):
        monkeypatch.setattr(owner, name, watched(name, getattr(owner, name)))
    return done


def test_install_interrupted_at_any_step_is_resumed_at_startup(tmp_path: Path) -> None:
    seen = set()
    for n in itertools.count():
        follower = Follower(tmp_path / str(n))
        with pytest.MonkeyPatch.context() as patch:
            done = cut_at(n, patch)
            try:
                follower.install()
            except Cut:
                pass
            else:
                break
        pending = follower.start()
        complete = done[-1:] == ["unlink"] and "reset" in done
        assert follower.where() == ((40, 40) if pending or complete else (10, 15)), f"cut after {done}"
        assert not (pending and complete)
        if pending:
            assert pending == follower.offer
            assert dump_file(follower.state) == dump_file(tmp_path / str(n) / "leader/state.db")
        assert follower.start() is None
        seen.add(pending is not None)
    assert n > 12, "the install must be interrupted at every step"
    assert seen == {True, False}


def test_interrupted_resume_is_resumed_again(tmp_path: Path) -> None:
    for n in itertools.count():
        follower = Follower(tmp_path / str(n))
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(MemoryLog, "reset", power_cut)
            with pytest.raises(Cut):
                follower.install()
        with pytest.MonkeyPatch.context() as patch:
            cut_at(n, patch)
            try:
                follower.start()
            except Cut:
                pass
            else:
                break
        follower.start()
        assert follower.where() == (40, 40)
    assert n > 8


def test_install_marker_is_synced_first_and_removed_durably_last(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    follower = Follower(tmp_path)
    trace: list[tuple[str, str]] = []
    real_sync, real_replace, real_unlink = snapshot.sync, Path.replace, Path.unlink

    def sync(path: Path) -> None:
        trace.append(("sync", path.name))
        real_sync(path)

    def replace(path: Path, target: Path) -> Path:
        trace.append(("rename", target.name))
        return real_replace(path, target)

    def unlink(path: Path, missing_ok: bool = False) -> None:
        if path.exists():
            trace.append(("unlink", path.name))
        real_unlink(path, missing_ok)

    monkeypatch.setattr(snapshot, "sync", sync)
    monkeypatch.setattr(Path, "replace", replace)
    monkeypatch.setattr(Path, "unlink", unlink)
    follower.install()
    assert trace == [
        ("sync", "installing.unfinished"),
        ("rename", "installing.json"),
        ("sync", "snapshots"),
        ("sync", "state.incoming"),
        ("unlink", "state.db-wal"),
        ("unlink", "state.db-shm"),
        ("sync", "mine"),
        ("rename", "state.db"),
        ("sync", "mine"),
        ("unlink", "installing.json"),
        ("sync", "snapshots"),
    ]


@pytest.mark.parametrize("damage", [truncate, flip, Path.unlink])
def test_install_is_not_resumed_if_its_snapshot_is_lost_or_corrupt(tmp_path: Path, damage: Any) -> None:
    follower = Follower(tmp_path)
    snapshot.install(follower.incoming, follower.state, snapshot.marker_in(follower.snapshots), follower.offer)
    damage(follower.incoming)
    before = follower.state.read_bytes()
    for _ in range(2):
        with pytest.raises(snapshot.BadSnapshot, match="nothing was changed"):
            follower.start()
    assert follower.state.read_bytes() == before


def test_unreadable_install_marker_fails_startup(tmp_path: Path) -> None:
    follower = Follower(tmp_path)
    snapshot.marker_in(follower.snapshots).write_bytes(b"{}")
    with pytest.raises(snapshot.BadSnapshot):
        follower.start()


def test_pending_install_returns_the_marker_path_and_metadata(tmp_path: Path) -> None:
    follower = Follower(tmp_path)
    marker = snapshot.marker_in(follower.snapshots)
    snapshot.install(follower.incoming, follower.state, marker, follower.offer)
    assert snapshot.pending_install(follower.snapshots) == (marker, follower.incoming, follower.offer)
    snapshot.finish_install(marker)
    snapshot.finish_install(marker)
    assert snapshot.pending_install(follower.snapshots) is None


# -- snapshots in the driver -------------------------------------------------------------------------------------------


class Journal:
    """A driver over a real queue file, with small thresholds."""

    def __init__(self, folder: Path, log: MemoryLog | None = None) -> None:
        self.path, self.snapshots = folder / "state.db", folder / "snapshots"
        self.state = QueueState(str(self.path))
        self.log = log or MemoryLog(NODE)
        if log is None:
            self.log.found(ClusterId("c"), Config((self.log.identity.voter,)))
        self.fatal: list[str] = []
        loaded = self.log.load(applied=Index(self.state.applied_index))
        replica = Replica(
            loaded.identity.voter,
            loaded.hard_state,
            loaded.start,
            applied=Index(self.state.applied_index),
            now=boot_seconds(),
            draw=lambda: 0.5,
        )
        self.driver = Driver(
            replica,
            self.log,
            self.state,
            on_events=lambda events: None,
            state_path=self.path,
            snapshots=self.snapshots,
            snapshot_entries=20,
            snapshot_bytes=1 << 30,
            on_fatal=self.fatal.append,
        )
        self.driver.start().result(SECONDS)

    def submit(self, first: int, last: int) -> None:
        for n in range(first, last + 1):
            body = c.encode(c.Submit(1_700_000_000_000 + n, (new_job(f"job{n}"),), f"key{n}", ""))
            self.driver.propose(body).result(SECONDS)

    def submit_until(self, first: int, holds: Callable[[], bool]) -> int:
        """Submits jobs until `holds` is true, and returns the last job number.

        The log size is checked on each entry, except during a snapshot, so a further entry may be needed.
        """
        numbers = itertools.count(first)
        last = 0

        def submitted() -> bool:
            nonlocal last
            last = next(numbers)
            self.submit(last, last)
            return holds()

        wait_until(submitted)
        return last

    def listed(self) -> list[int]:
        return [made.at_index for made in snapshot.listed(self.snapshots)]


@pytest.fixture
def journal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Journal]:
    monkeypatch.setattr("p2p.raft.state_applier.TRAILING_ENTRIES", 5)
    monkeypatch.setattr("p2p.raft.state_applier.SNAPSHOT_RETRY_SECONDS", 0.0)
    made = Journal(tmp_path)
    yield made
    made.driver.stop()
    assert not made.fatal


def test_log_is_compacted_but_never_beyond_the_older_snapshot(journal: Journal) -> None:
    journal.submit(1, 25)
    wait_until(lambda: len(journal.listed()) == 1)
    assert journal.log.base == 0, "a single snapshot could be corrupt"
    last = journal.submit_until(26, lambda: len(journal.listed()) == 2 and journal.log.base > 0)
    journal.submit_until(last + 1, lambda: journal.log.base > 40)
    for _ in range(20):
        newest, older = journal.listed()[:2]
        assert journal.log.base <= older < newest


def test_the_state_can_be_rebuilt_from_either_snapshot_and_the_log(
    journal: Journal, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    last = journal.submit_until(1, lambda: len(journal.listed()) == 2 and journal.log.base > 0)
    journal.submit(last + 1, last + 5)
    journal.driver.stop()
    whole = dump_file(journal.path)
    del whole["meta"]
    for made in snapshot.listed(journal.snapshots):
        folder = tmp_path / made.path.stem
        folder.mkdir()
        (folder / "state.db").write_bytes(made.path.read_bytes())
        again = Journal(folder, journal.log)
        again.driver.stop()
        rebuilt = dump_file(folder / "state.db")
        del rebuilt["meta"]  # the restart added a term
        assert rebuilt == whole


def test_snapshots_taken_by_the_driver_can_be_offered(journal: Journal) -> None:
    journal.submit(1, 25)
    wait_until(lambda: len(journal.listed()) == 1)
    offer = snapshot.offerable(journal.snapshots)
    assert offer is not None
    assert (offer.index, offer.term) == (journal.listed()[0], journal.log.term_at(offer.index))
    assert (offer.chain, offer.config) == (journal.log.chain_at(offer.index), journal.log.base_config)


def test_failed_snapshot_is_retried_and_the_log_is_kept(
    journal: Journal, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    tries = []
    real = snapshot.take

    def failing(*arguments: Any, **more: Any) -> snapshot.Snapshot:
        tries.append(journal.log.base)
        if len(tries) < 4:
            raise OSError(28, "No space left on device")
        return real(*arguments, **more)

    monkeypatch.setattr(snapshot, "take", failing)
    n = 0
    while len(tries) < 4:
        n += 1
        journal.submit(n, n)
        assert n < 2_000
    wait_until(lambda: len(journal.listed()) == 1)
    assert tries == [0, 0, 0, 0]
    assert "snapshot failed" in caplog.text


def test_a_stop_does_not_wait_for_a_long_snapshot(journal: Journal, monkeypatch: pytest.MonkeyPatch) -> None:
    begun = threading.Event()
    real = snapshot.take

    def slow(*arguments: Any, give_up: Any, **more: Any) -> snapshot.Snapshot:
        begun.set()
        wait_until(give_up)
        return real(*arguments, give_up=give_up, **more)

    monkeypatch.setattr(snapshot, "take", slow)
    journal.submit(1, 25)
    assert begun.wait(SECONDS)
    journal.driver.stop()
    assert journal.listed() == []


def test_open_reader_only_delays_the_checkpoint(journal: Journal) -> None:
    """A checkpoint cannot pass an open read, such as the snapshot of a large queue. This must not be fatal."""
    journal.submit(1, 3)
    reader = apsw.Connection(str(journal.path), flags=apsw.SQLITE_OPEN_READONLY)
    reader.execute("BEGIN")
    reader.execute("SELECT count(*) FROM jobs").fetchall()
    durable = journal.driver.query(journal.state.checkpoint).result(SECONDS)
    journal.submit(4, 6)
    assert journal.driver.query(journal.state.checkpoint).result(SECONDS) == durable < journal.state.applied_index
    journal.driver.stop()
    reader.close()
    assert not journal.fatal
