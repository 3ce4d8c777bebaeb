"""A snapshot shows one instant, although the job writes while its files are listed and copied."""

from __future__ import annotations

import mmap
import os

import pytest

from p2p.transfer.content import CHUNK_BYTES
from p2p.worker.folders.folder_scan import Stamp
from p2p.worker.snapshots.restore import Contents
from p2p.worker.snapshots.storing import staging
from p2p.worker.snapshots.writers import shows_first_mapped_write
from tests.unit.p2p.worker.snapshots.attempt import Attempt, next_tick, read
from tests.unit.p2p.worker.snapshots.test_watcher import during_the_next_copy

pytestmark = pytest.mark.system


@pytest.fixture
def job(tmp_path):
    return Attempt(tmp_path)


def test_logs_are_cut_at_lengths_that_they_had_together(job, monkeypatch):
    list_files = job.places.list

    def write_a_row():
        for name in ("rows.log", "done.log"):
            job.write(name, b"1\n", "ab")

    def list_slowly():
        listing = list_files()
        write_a_row()
        return listing | {b"declared/out/done.log": Stamp.of((job.out / "done.log").stat())}

    write_a_row()
    monkeypatch.setattr(job.places, "list", list_slowly)
    job.run(5)
    restored = read(job.next_attempt().out)
    assert restored["rows.log"] == restored["done.log"]
    assert job.pauses == 0


def test_write_that_sets_the_time_back_spoils_the_copy(job, monkeypatch):
    def overwrite():
        before = (job.out / "model").stat()
        next_tick(job.folder)
        job.write("model", b"2" * before.st_size, "r+b")
        os.utime(job.out / "model", ns=(before.st_atime_ns, before.st_mtime_ns))

    job.write("model", b"1" * (CHUNK_BYTES + 1))
    during_the_next_copy(monkeypatch, "copy_range", overwrite)
    job.run(10)
    assert set(read(job.next_attempt(job.snapshots[0]).out)["model"]) == set(b"2")


def test_mapped_file_pauses_the_job_only_when_its_content_has_changed(job, monkeypatch):
    monkeypatch.setattr(job, "mapped_files", lambda listing: {b"declared/out/table"})
    job.write("table", b"step 1")
    with (job.out / "table").open("r+b") as file, mmap.mmap(file.fileno(), 0) as table:
        table[:] = b"step 2"
        job.run(60)
        assert job.pauses == 1
        table[:] = b"step 3"
        job.run(60)
    assert (job.pauses, read(job.next_attempt().out)) == (2, {"table": b"step 3"})


@pytest.mark.parametrize("is_uploaded", [False, True])
def test_mapped_data_set_that_is_only_read_is_copied_once(job, monkeypatch, is_uploaded):
    monkeypatch.setattr(job, "mapped_files", lambda listing: {b"declared/out/data"})
    job.write("data", bytes(1_000))
    if is_uploaded:
        job.watcher.start_from(Contents())
    reserved = []
    job.watcher.capture.make_room = reserved.append
    for _ in range(3):
        job.write("train.log", b"1\n", "ab")
        job.run(30)
    assert reserved == [1_002, 4, 6]
    assert (job.pauses == 0) == (is_uploaded and shows_first_mapped_write(os.fsencode(job.out / "data")))


def test_scan_is_confirmed_even_in_a_pause_which_may_miss_a_writer(job, monkeypatch):
    list_files = job.places.list

    def miss_a_moving_file():
        listing = list_files()
        if job.is_paused and listing.pop(b"declared/out/todo", None):
            job.rename("todo", "done")
        return listing

    job.opened.add("games.db")
    job.write("games.db", b"SQLite format 3\0")
    job.write("todo", b"1")
    monkeypatch.setattr(job.places, "list", miss_a_moving_file)
    job.run(30)
    assert set(read(job.next_attempt(job.snapshots[0]).out)) == {"games.db", "done"}


@pytest.fixture
def archive(job):
    """A large open file, which has grown since its snapshot."""
    job.opened.add("games")
    job.write("games", bytes(3 * CHUNK_BYTES))
    job.run(30)
    job.write("games", bytes(10), "ab")
    return job.out / "games"


def test_job_is_not_paused_for_the_old_part_of_a_growing_file(job, archive, monkeypatch):
    copied, copy_range = {True: 0, False: 0}, staging.copy_range

    def count(source, target, offset, length):
        copied[job.is_paused] += length
        return copy_range(source, target, offset, length)

    monkeypatch.setattr(staging, "copy_range", count)
    job.run(30)
    assert copied == {True: CHUNK_BYTES + 10, False: 2 * CHUNK_BYTES}
    assert read(job.next_attempt().out) == read(job.out)


def test_write_to_the_old_part_after_the_pause_is_noticed(job, archive, monkeypatch):
    copy_range = staging.copy_range

    def append_and_index(*arguments):
        if not job.is_paused:
            monkeypatch.setattr(staging, "copy_range", copy_range)
            job.write("games", b"\0game", "ab")
            with archive.open("r+b") as file:
                file.seek(2 * CHUNK_BYTES)
                file.write(b"index")
        return copy_range(*arguments)

    monkeypatch.setattr(staging, "copy_range", append_and_index)
    job.run(60)
    assert read(job.next_attempt(job.snapshots[1]).out) == read(job.out)
