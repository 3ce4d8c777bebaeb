"""A snapshot shows one instant, although the job writes while its files are listed and copied."""

from __future__ import annotations

import errno
import itertools
import mmap
import os
from contextlib import contextmanager

import pytest

from p2p.filestore.storing.loans import LARGE_BYTES
from p2p.job_folder.folder_scan import Stamp
from p2p.runner.confinement import landlock
from p2p.runner.linux.processes import is_exiting
from p2p.snapshots.pausing import LIMIT_SECONDS, Pause
from p2p.snapshots.restored import Contents
from p2p.snapshots.storing import mirror
from p2p.snapshots.storing.into_store import STAGING
from p2p.snapshots.timing import DEADLINE_SECONDS, LONGEST_QUIET_SECONDS
from p2p.system.reach import Reach
from p2p.transfer.content import CHUNK_BYTES, read_fully
from tests.unit.p2p.snapshots.attempt import PID, Attempt, next_tick, read
from tests.unit.p2p.snapshots.test_capture import during_the_next_copy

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

    def follow_slowly(copy, source):
        copy_header(copy, source)
        if next(files_followed) % 2 == 0 and rows_between_two_files:
            rows_between_two_files.pop()()

    copy_header, files_followed = mirror.FileCopy.copy_header, itertools.count()
    rows_between_two_files = [write_a_row] * 3
    write_a_row()
    monkeypatch.setattr(job.places, "list", list_slowly)
    monkeypatch.setattr(mirror.FileCopy, "copy_header", follow_slowly)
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
    during_the_next_copy(monkeypatch, overwrite)
    job.run(10)
    assert set(read(job.next_attempt(job.snapshots[0]).out)["model"]) == set(b"2")


def test_mapped_file_that_changes_only_at_saves_needs_no_pause(job):
    job.mapped.add("table")
    job.write("table", b"step 1")
    with (job.out / "table").open("r+b") as file, mmap.mmap(file.fileno(), 0) as table:
        for step in (b"step 2", b"step 3"):
            table[:] = step
            job.run(60)
    assert (job.pauses, len(job.snapshots), read(job.next_attempt().out)) == (0, 2, {"table": b"step 3"})


@pytest.mark.parametrize("is_uploaded", [False, True])
def test_mapped_data_set_that_is_only_read_is_copied_once(job, is_uploaded):
    job.mapped.add("data")
    job.write("data", bytes(1_000))
    if is_uploaded:
        job.watcher.start_from(Contents())
    reserved = []
    job.watcher.capture.make_room = reserved.append
    for _ in range(3):
        job.write("train.log", b"1\n", "ab")
        job.run(30)
    assert reserved == [1_002, 4, 6]
    assert job.pauses == 0


def before_each_read(monkeypatch, job, write):
    """Let the program `write` whenever the node is about to compare a chunk with its copy, unless it is paused."""

    def write_and_read(handle, length, offset):
        is_jobs_file = os.readlink(f"/proc/self/fd/{handle}").startswith(str(job.out))  # noqa: PTH115
        if is_jobs_file and not job.is_paused and offset % CHUNK_BYTES == 0:
            job.now += 0.001
            write()
        return read_fully(handle, length, offset)

    monkeypatch.setattr(mirror, "read_fully", write_and_read)


def overwrite(job, name, offset, data):
    with (job.out / name).open("r+b") as file:
        file.seek(offset)
        file.write(data)
    job._touch(job.out / name)


@pytest.fixture
def table(job, monkeypatch):
    """A mapped file whose program always counts in its second and its third chunk, without changing its stamp."""
    job.mapped.add("table")
    job.write("table", b"1" * (8 * CHUNK_BYTES))
    steps = itertools.count()
    with (job.out / "table").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:

        def count():
            mapped[CHUNK_BYTES : CHUNK_BYTES + 8] = mapped[2 * CHUNK_BYTES : 2 * CHUNK_BYTES + 8] = b"%8d" % next(steps)

        count()
        before_each_read(monkeypatch, job, count)
        yield mapped


def counters(job, taken=None):
    data = read(job.next_attempt(taken).out)["table"]
    return {data[at : at + 8] for at in (CHUNK_BYTES, 2 * CHUNK_BYTES)}


def test_job_is_paused_only_for_the_chunks_that_change(job, table, monkeypatch):
    read_in_pause, update = set(), mirror.FileCopy.update

    def note_and_update(copy, source, number, **options):
        read_in_pause.update([number] * job.is_paused)
        return update(copy, source, number, **options)

    monkeypatch.setattr(mirror.FileCopy, "update", note_and_update)
    job.run(12)
    assert (len(job.snapshots), job.pauses, read_in_pause) == (1, 1, {0, 1, 2})
    assert len(counters(job)) == 1


@pytest.mark.skipif(not landlock.version(), reason="needs Landlock")
def test_pause_of_a_confined_job_is_checked_with_the_rights_of_the_node(job, table, monkeypatch):
    job.job.reach = Reach((), (job.job.directory,))
    monkeypatch.setattr(Pause, "is_on", lambda pause: job.is_paused and not is_exiting(os.getpid()))
    job.run(12)
    assert len(counters(job)) == 1


def test_write_to_another_chunk_after_the_pause_leads_to_a_longer_one(job, table, monkeypatch):
    paused = job.paused

    @contextmanager
    def write_afterwards(*arguments):
        with paused(*arguments) as pause:
            yield pause
        if not job.snapshots:
            table[(job.pauses + 4) * CHUNK_BYTES] = ord("2")

    monkeypatch.setattr(job, "paused", write_afterwards)
    job.run(14)
    data = read(job.next_attempt(job.snapshots[0]).out)["table"]
    assert (data[5 * CHUNK_BYTES], data[6 * CHUNK_BYTES]) == (ord("2"), ord("1"))


def test_map_of_a_process_that_the_pause_has_missed_is_not_trusted(job, table, monkeypatch):
    monkeypatch.setattr(job, "mapped_files", lambda listing: {b"declared/out/table": {PID, PID + 1}})
    job.run(DEADLINE_SECONDS / 2)
    assert job.pauses
    assert not job.snapshots


@pytest.mark.parametrize(("pid", "is_proven"), [(PID, True), (PID + 1, False)])
def test_stamps_prove_nothing_unless_a_process_that_hides_its_maps_is_paused(job, table, monkeypatch, pid, is_proven):
    job.mapped.clear()
    monkeypatch.setattr(job, "hiding_maps", lambda: {pid})
    job.run(12)
    assert [len(counters(job, taken)) for taken in job.snapshots] == [1] * is_proven


def test_job_that_cannot_be_paused_gets_an_unproven_snapshot_at_the_deadline(job, table):
    job.pause_obstacle = "it runs under a debugger"
    job.write("model.pt", b"weights")
    job.run(DEADLINE_SECONDS - 1)
    assert not job.snapshots
    job.run(LONGEST_QUIET_SECONDS + 5)  # the longest wait after a try that could not pause the job, and the next scan
    assert read(job.next_attempt().out)["model.pt"] == b"weights"
    assert "'out/table' kept changing" in job.watcher.problem
    assert "debugger" in job.watcher.problem


def test_growing_text_that_is_edited_in_its_middle_is_captured_at_one_instant(job, monkeypatch):
    tasks, done = 3 * CHUNK_BYTES // 2, itertools.count(CHUNK_BYTES + 20_000)

    def finish_a_task():
        job.write("tasks.log", b"r\n", "ab")
        overwrite(job, "tasks.log", next(done), b"x")

    job.opened.add("tasks.log")
    job.write("tasks.log", b" " * tasks + b"\n")
    before_each_read(monkeypatch, job, finish_a_task)
    job.run(10)
    restored = read(job.next_attempt().out)["tasks.log"]
    assert restored.count(b"x") == restored.count(b"r") > 0


def test_flag_in_the_header_of_a_growing_file_belongs_to_its_length(job, monkeypatch):
    """The flag is clear whenever the node compares the file, but not when it takes the length."""
    catch_up, is_first = mirror.MirrorCopier.catch_up, [True]

    def catch_half_a_record(copier, paths):
        if not is_first:
            return catch_up(copier, paths)
        overwrite(job, "games.log", 0, b"1")
        job.write("games.log", b"half", "ab")
        stamps = catch_up(copier, paths)
        job.write("games.log", b" and the rest\n", "ab")
        overwrite(job, "games.log", 0, b"0")
        is_first.clear()
        return stamps

    job.write("games.log", b"0\n")
    monkeypatch.setattr(mirror.MirrorCopier, "catch_up", catch_half_a_record)
    job.run(5)
    assert read(job.next_attempt(job.snapshots[0]).out) == {"games.log": b"0\nhalf and the rest\n"}


def test_open_file_that_only_grows_needs_no_pause(job, monkeypatch):
    job.opened.add("games")
    job.write("games", b"\1" * (2 * CHUNK_BYTES))
    job.run(30)
    job.write("games", b"\1", "ab")
    update = mirror.FileCopy.update
    monkeypatch.setattr(
        mirror.FileCopy,
        "update",
        lambda *args, **options: job.write("games", b"\1", "ab") or update(*args, **options),
    )
    job.run(30)
    assert (job.pauses, len(job.snapshots) > 1) == (0, True)


def test_scan_is_confirmed_even_in_a_pause_which_may_miss_a_writer(job, table, monkeypatch):
    list_files = job.places.list

    def miss_a_moving_file():
        listing = list_files()
        if job.is_paused and listing.pop(b"declared/out/todo", None):
            job.rename("todo", "done")
        return listing

    job.write("todo", b"1")
    monkeypatch.setattr(job.places, "list", miss_a_moving_file)
    job.run(20)
    assert set(read(job.next_attempt(job.snapshots[0]).out)) == {"table", "done"}


def test_sparse_file_takes_only_the_space_of_its_data(job):
    reserved = []
    job.watcher.capture.make_room = reserved.append
    job.opened.add("data.mdb")
    job.write("data.mdb", b"first")
    os.truncate(job.out / "data.mdb", 1 << 36)
    overwrite(job, "data.mdb", 1 << 35, b"second")
    job.run(30)
    [entry] = job.store.tree(job.snapshots[-1].snapshot.outputs.root).entries
    with job.store.object_path(entry.object).open("rb") as stored:
        assert os.pread(stored.fileno(), 6, 1 << 35) == b"second"
        assert max(os.fstat(stored.fileno()).st_blocks * 512, *reserved, job.watcher.capture.saves.size) < CHUNK_BYTES


def test_holes_between_scattered_rows_are_not_compared(job, monkeypatch):
    offsets = set()
    monkeypatch.setattr(mirror, "read_fully", lambda *where: offsets.add(where[2]) or read_fully(*where))
    job.mapped.add("replay")
    job.write("replay", b"")
    for row in range(20):
        overwrite(job, "replay", row * 2 * CHUNK_BYTES + 100_000, b"row")
    job.run(12)
    assert job.snapshots
    assert 0 < len(offsets) * mirror.PIECE_BYTES < 20 * CHUNK_BYTES / 4


def test_file_that_does_not_fit_is_left_out_at_the_deadline_until_it_fits(job):
    def make_room(size):
        if size >= LARGE_BYTES:
            raise OSError("there is no room")

    job.watcher.capture.make_room = make_room
    job.opened.add("replay")
    job.write("replay", b"1" * LARGE_BYTES)
    job.write("model.pt", b"weights")
    job.run(2 * DEADLINE_SECONDS)
    assert set(read(job.next_attempt().out)) == {"model.pt"}
    assert "'out/replay' did not fit" in job.watcher.problem
    job.watcher.capture.make_room = lambda size: None
    job.run(DEADLINE_SECONDS)
    assert (set(read(job.next_attempt().out)), job.watcher.problem) == ({"model.pt", "replay"}, "")


def test_failed_tries_leave_no_copies_behind(job, table):
    job.pause_obstacle = "it runs under a debugger"
    job.run(10)
    assert any((job.store.folder / STAGING).iterdir())
    job.end()
    assert not any((job.store.folder / STAGING).iterdir())


def test_file_that_exists_only_between_the_scans_is_noticed_in_the_top_folder(job, monkeypatch):
    """The listing has no stamp for $P2P_OUTPUT_DIR itself."""
    job.out = job.job.outputs_folder
    catch_up, is_first = mirror.MirrorCopier.catch_up, [True]

    def catch_half_an_update(copier, paths):
        if not is_first:
            return catch_up(copier, paths)
        job.write("undo", b"1")
        job.write("a.log", b"1\n", "ab")
        stamps = catch_up(copier, paths)
        job.write("b.log", b"1\n", "ab")
        job.delete("undo")
        is_first.clear()
        return stamps

    for name in ("a.log", "b.log"):
        job.write(name, b"0\n")
    job.advance(0.5)
    monkeypatch.setattr(mirror.MirrorCopier, "catch_up", catch_half_an_update)
    job.run(10)
    restored = read(job.next_attempt(job.snapshots[0]).job.outputs_folder)
    assert restored["a.log"] == restored["b.log"]


def test_file_on_a_damaged_part_of_the_disk_does_not_prevent_snapshots(job, monkeypatch):
    copy_range = mirror.copy_range

    def fail_for_one(source, target, offset, length):
        if os.path.samestat(os.fstat(source), (job.out / "damaged").stat()):
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return copy_range(source, target, offset, length)

    monkeypatch.setattr(mirror, "copy_range", fail_for_one)
    for name in ("damaged", "model.pt"):
        job.write(name, b"1")
    job.run(30)
    assert set(read(job.next_attempt().out)) == {"model.pt"}
    assert "'out/damaged' could not be read" in job.watcher.problem


def test_folder_whose_scans_are_too_slow_for_a_pause_is_scanned_outside_it(job, table, monkeypatch):
    list_files, scans_in_pause = job.places.list, []

    def list_slowly():
        job.now += LIMIT_SECONDS / 2
        scans_in_pause.extend([job.now] * job.is_paused)
        return list_files()

    monkeypatch.setattr(job.places, "list", list_slowly)
    job.run(30)
    assert (scans_in_pause, job.watcher.problem, len(counters(job))) == ([], "", 1)
