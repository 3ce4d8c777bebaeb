"""The view of a database shows one committed state, whatever its writer is doing."""

import os
import random
import time
from contextlib import suppress
from pathlib import Path

import pytest

from p2p.features.components.sqlite import committed as module
from p2p.features.components.sqlite import side_files
from p2p.features.components.sqlite.committed import SIDE_SUFFIXES, Busy, committed
from p2p.features.components.sqlite.in_place import locked
from p2p.features.components.sqlite.rows import add_rows, last_rows
from tests.unit.p2p.features.components.sqlite.jobs import SCHEMA, SEEDS, SPILL, content, games_in

WAL = "pragma journal_mode = wal"


class Mirror:
    """Reads only the overlaid ranges while the stamp is unchanged."""

    def __init__(self):
        self.view = None
        self.data = b""

    def update(self, path):
        with committed(bytes(path)) as view:
            whole = b"".join(view.read(offset, 7001) for offset in range(0, view.size, 7001))
        if self.view and self.view.stamp == view.stamp:
            data = bytearray(self.data[: view.size] + whole[len(self.data) :])
            for offset, length in self.view.overlaid + view.overlaid:
                data[offset : offset + length] = whole[offset : offset + length]
            assert data == whole
        self.view = view
        self.data = whole
        return games_in(whole, path.parent)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("mode", ["wal", "delete", "truncate", "persist", "memory", "off"])
def test_view_is_a_committed_state_while_the_writer_runs_stops_and_dies(start, source, mode, seed):
    chance = random.Random(f"{mode} {seed}")
    has_journal = mode not in ("memory", "off")
    settings = (
        f"pragma page_size = {chance.choice([512, 4096, 65536])}",
        f"pragma auto_vacuum = {chance.randrange(2)}",
        f"pragma locking_mode = {'exclusive' if has_journal and seed % 4 == 3 else 'normal'}",
        f"pragma journal_mode = {mode}",
        f"pragma synchronous = {chance.randrange(3)}",
        f"pragma cache_size = {chance.choice([2, 10, 2000])}",
        f"pragma wal_autocheckpoint = {chance.choice([20, 1000])}",
    )
    writer = start(source, *settings, *SCHEMA)
    mirror = Mirror()
    count = 0
    for turn in range(15 if seed else 3):
        writer.send(f"write {chance.random()}")
        time.sleep(chance.random() * 0.004)  # chooses the point of the interruption
        seen = count
        if turn % 3 == 0:
            with suppress(Busy):
                seen = mirror.update(source)
        elif turn % 3 == 1 or not has_journal:
            with writer.stopped():
                try:
                    seen = mirror.update(source)
                except Busy:
                    assert mode in ("delete", "memory", "off")  # DELETE unlocks after it has removed its journal
        else:
            writer.kill()
            seen = mirror.update(source)
            writer = start(source, *settings)
            writer.send("check")
        later = writer.receive()
        assert count <= seen <= later == mirror.update(source)
        count = later


@pytest.mark.parametrize("synchronous", ["off", "full"])
@pytest.mark.parametrize("mode", ["wal", "delete", "persist"])
def test_spilled_transaction_is_left_out_and_no_file_changes(start, source, tmp_path, mode, synchronous):
    writer = start(source, f"pragma synchronous = {synchronous}", f"pragma journal_mode = {mode}", *SCHEMA)
    count = writer.run("write 1", "write 2", "write 3")
    writer.run(*SPILL)
    assert games_in(content(source), tmp_path) == count
    writer.kill()
    before = {path: path.read_bytes() for path in tmp_path.glob("source*")}
    assert games_in(content(source), tmp_path) == count
    assert {path: path.read_bytes() for path in tmp_path.glob("source*")} == before


@pytest.mark.parametrize("locking", ["normal", "exclusive"])
def test_commits_after_a_savepoint_rollback_are_included(start, source, tmp_path, locking):
    writer = start(source, f"pragma locking_mode = {locking}", WAL, "pragma cache_size = 2", *SCHEMA)
    for seed in range(6):
        assert writer.run(f"nest {seed}") == games_in(content(source), tmp_path)


def test_spilled_transaction_without_a_journal_is_busy(start, source):
    start(source, "pragma journal_mode = memory", *SCHEMA, "write 1", "write 2", *SPILL)
    with pytest.raises(Busy, match="no journal"):
        content(source)


def test_write_to_the_main_file_during_the_read_is_busy(start, source):
    writer = start(source, *SCHEMA)
    with pytest.raises(Busy, match="changed"), committed(bytes(source)):
        writer.run("update total set games = 1")


def test_wal_reset_during_the_read_is_busy(start, source):
    writer = start(source, WAL, *SCHEMA, "pragma wal_checkpoint(restart)")
    with pytest.raises(Busy, match="reset"), committed(bytes(source)):
        writer.run("update total set games = 1")


def test_commit_to_the_wal_disturbs_no_read_and_overlays_only_its_pages(start, source, tmp_path):
    writer = start(source, WAL, *SCHEMA, "pragma wal_checkpoint(truncate)")
    with committed(bytes(source)) as first:
        writer.run("update total set games = 1")
        assert games_in(first.read(0, first.size), tmp_path) == 0
    with committed(bytes(source)) as second:
        assert (second.stamp, second.overlaid) == (first.stamp, [(8192, 4096)])


@pytest.mark.parametrize("ending", [b"", b"torn"])
def test_torn_commit_frame_is_left_out(start, source, tmp_path, ending):
    start(source, WAL, *SCHEMA, "update total set games = 1").kill()
    wal = Path(f"{source}-wal")
    wal.write_bytes(wal.read_bytes()[:-4] + ending)
    assert games_in(content(source), tmp_path) == 0


def test_commit_that_the_wal_index_does_not_list_is_left_out(start, source, tmp_path):
    writer = start(source, WAL, *SCHEMA)
    with Path(f"{source}-shm").open("r+b") as index:
        headers = index.read(96)
        writer.run("update total set games = 1")
        os.pwrite(index.fileno(), headers, 0)
    assert games_in(content(source), tmp_path) == 0


def test_view_of_a_fresh_file_outlasts_the_clock_tick(source, monkeypatch):
    source.touch()
    waits = []
    monkeypatch.setattr(module, "time_ns", lambda: source.stat().st_ctime_ns)
    monkeypatch.setattr(module, "sleep", waits.append)
    assert content(source) == b""
    assert sum(waits) >= 0.01


@pytest.mark.parametrize("mode", ["wal", "delete"])
def test_side_file_above_the_limit_is_an_error(start, source, monkeypatch, mode):
    start(source, f"pragma journal_mode = {mode}", *SCHEMA, "write 1", "write 2", *SPILL).kill()
    monkeypatch.setattr(side_files, "MOST_RECORDS", 2)
    with pytest.raises(OSError, match="more than 2 pages"):
        content(source)


@pytest.mark.parametrize("suffix", [b"", *SIDE_SUFFIXES])
@pytest.mark.parametrize("kind", ["link", "pipe"])
def test_link_or_pipe_is_an_error(start, source, copy, suffix, kind):
    start(source, WAL, *SCHEMA)
    copy.write_bytes(content(source))
    special = Path(os.fsdecode(bytes(copy) + suffix))
    special.unlink(missing_ok=True)
    if kind == "link":
        special.symlink_to(source)
    else:
        os.mkfifo(special)
    with pytest.raises(OSError, match=r"regular|symbolic"):
        content(copy)
    with pytest.raises(OSError, match=r"regular|symbolic"):
        add_rows(bytes(copy), bytes(source), {})
    assert bool(last_rows(bytes(copy))) == bool(suffix)
    if suffix != b"-shm":  # which does not matter without connections
        with pytest.raises(OSError, match=r"regular|symbolic"), locked(bytes(copy)):
            pass


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("mode", ["wal", "delete"])
def test_corrupt_files_raise_only_the_declared_errors(start, source, tmp_path, monkeypatch, mode, seed):
    start(source, "pragma page_size = 512", f"pragma journal_mode = {mode}", *SCHEMA, "write 1", *SPILL).kill()
    monkeypatch.setattr(module, "sleep", lambda _: None)
    originals = {path: path.read_bytes() for path in sorted(tmp_path.glob("source*"))}
    chance = random.Random(seed)
    for _ in range(100 if seed else 20):
        for path, original in originals.items():
            data = bytearray(original)
            data[chance.randrange(chance.choice([32, 512, len(data)]))] = chance.randrange(256)
            path.write_bytes(data[: chance.choice([None, None, chance.randrange(600)])])
        last_rows(bytes(source))
        with suppress(OSError, Busy), committed(bytes(source)) as view:
            assert view.size < 2 * module.MOST_UNWRITTEN_BYTES
            view.read(0, 1 << 20)
        with suppress(OSError, Busy), locked(bytes(source)) as held:
            held.patch(len(originals[source]), [(0, originals[source])])
