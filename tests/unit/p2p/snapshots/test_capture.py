"""Specific cases: what delays a snapshot, when a process's final state is kept, and what a restore does."""

from __future__ import annotations

import io
import itertools
import json
import mmap
import os
import pickle
import stat
import weakref
import zipfile
from functools import partial

import pytest

from coordination.queue.tables.snapshots import COMPLETED, FAILED, STOPPED
from p2p.snapshots import instant
from p2p.snapshots.doubts.rhythm import PathChange, SaveRhythm
from p2p.snapshots.formats import is_whole
from p2p.snapshots.restore import ASIDE
from p2p.snapshots.restored import Contents
from p2p.snapshots.storing import into_store, mirror
from p2p.snapshots.storing.files import ChangedSinceListing
from p2p.snapshots.timing import DEADLINE_SECONDS
from p2p.transfer.tree import Entry
from p2p.worker.attempt.job_spec import ClaimedSpec
from tests.unit.p2p.snapshots.attempt import Attempt, next_tick, read

pytestmark = pytest.mark.system


@pytest.fixture
def job(tmp_path):
    return Attempt(tmp_path)


def saved(job, **files):
    for name, data in files.items():
        job.write(f"{name}.pt", data)
    job.run(30)


def zipped():
    with zipfile.ZipFile(buffer := io.BytesIO(), "w") as archive:
        archive.writestr(zipfile.ZipInfo("data.pkl"), b"weights" * 100)
    return buffer.getvalue()


def safetensors():
    header = json.dumps({"__metadata__": {}, "w": {"data_offsets": [0, 40]}}).encode()
    return len(header).to_bytes(8, "little") + header + bytes(40)


# -- while the job runs ------------------------------------------------------------------------------------------------


def test_an_unchanged_folder_gets_no_further_snapshot_and_only_changed_files_are_read(job, monkeypatch):
    saved(job, large=b"x" * 1_000, small=b"1")
    copied, copy_range = [], mirror.copy_range
    monkeypatch.setattr(mirror, "copy_range", lambda *arguments: copied.append(arguments[3]) or copy_range(*arguments))
    saved(job, small=b"22")
    job.run(60)
    assert (len(job.snapshots), copied) == (3, [2])  # the last one notes that no further save has followed


@pytest.mark.parametrize("name", ["train.log", "events.out.tfevents.1.host", "history"])
def test_an_open_log_does_not_delay_snapshots(job, name):
    def log():
        for line in itertools.count():
            job.write(name, b"%d\n" % line, "ab")
            yield 0.05

    job.opened.add(name)
    job.start(log())
    job.run(4)
    assert read(job.out)[name].startswith(read(job.next_attempt().out)[name])
    assert job.pauses == 0


def test_placeholder_of_a_deleted_file_on_nfs_is_left_out(job):
    for name in (".nfs00000000012a4f3c00000007", ".nfs-notes", "model.pt"):
        job.write(name, b"1")
    job.run(30)
    assert set(read(job.next_attempt().out)) == {".nfs-notes", "model.pt"}


def test_stalled_write_is_awaited_until_the_deadline_and_then_marked_as_doubtful(job):
    saved(job, model=b"complete")
    job.start(job.write_slowly("model.pt", b"the next", 400))
    job.run(DEADLINE_SECONDS - 1)
    assert len(job.snapshots) == 1
    job.run(300)
    doubts = {(taken.snapshot.doubt, taken.snapshot.is_overdue) for taken in job.snapshots[1:]}
    assert ("'out/model.pt' is open for writing", True) in doubts
    assert ("", False) not in doubts
    job.run(80)
    assert (read(job.next_attempt().out), job.snapshots[-1].snapshot.doubt) == ({"model.pt": b"the next"}, "")


def test_followers_get_no_part_of_a_save_that_outlasts_the_deadline(tmp_path, monkeypatch):
    monkeypatch.setattr(ClaimedSpec, "followed", ["out"])
    job = Attempt(tmp_path)
    job.write("model.pt", b"1")
    job.start(job.write_slowly("optimizer.pt", b"11", 3 * DEADLINE_SECONDS))
    job.run(4 * DEADLINE_SECONDS)
    delivered = [taken.snapshot.followed["out"].files - 1 for taken in job.snapshots]  # one file has the notes
    assert (set(delivered[:-1]), delivered[-1]) == ({0}, 2)


def test_large_save_gets_more_time_and_the_wait_is_reported(job, monkeypatch):
    monkeypatch.setattr(into_store, "data_bytes", lambda handle, size: size)
    job.opened.add("model.pt")
    job.write("model.pt", b"")
    os.truncate(job.out / "model.pt", 10**9)
    job.run(3 * DEADLINE_SECONDS)
    assert job.snapshots == []
    assert job.watcher.problem.endswith("'out/model.pt' is open for writing")


def record_games(job, shard):
    for epoch in itertools.count(1):
        job.opened = {shard.format(epoch)}
        for _ in range(10):
            job.write(shard.format(epoch), b"\0game" * 100, "ab")
            yield 1
        if shard.endswith(".tmp"):
            job.rename(shard.format(epoch), shard.format(epoch).removesuffix(".tmp"))
        job.write("last.ckpt.tmp", b"%03d" % epoch)
        job.rename("last.ckpt.tmp", "last.ckpt")


@pytest.mark.parametrize("shard", ["games-{}.tar", "shard-{}.parquet.tmp"])
def test_program_that_always_has_a_shard_open_gets_each_save_protected(job, shard):
    job.start(record_games(job, shard))
    job.run(40)
    for epoch in range(5, 12):
        job.run(10)
        assert int(read(job.next_attempt().out)["last.ckpt"]) >= epoch - 2
        assert job.snapshots[-1].snapshot.doubt == ""


@pytest.mark.parametrize("seconds", [15, 125])
def test_stop_with_an_open_shard_keeps_the_last_save(job, seconds):
    job.start(record_games(job, "games-{}.tar"))
    job.run(seconds)
    job.watcher.before_stop()
    job.end(STOPPED, was_asked=True, was_killed=True)
    assert read(job.next_attempt().out) == read(job.out)


@pytest.mark.parametrize("period", [1, 3, 10])
def test_emptied_folder_of_the_previous_save_is_no_incomplete_save(job, period):
    for step in (8, 9, 10):
        job.run(period)
        job.write(f"step-{step}/model.pt", b"%02d" % step)
        next_tick(job.folder)
        job.delete(f"step-{step - 1}/model.pt")
    job.run(4)
    assert job.end().interruption == ""


def test_a_file_that_is_always_open_does_not_prevent_snapshots(job):
    job.opened.add("results.h5")
    job.write("results.h5", b"\0" * 10)
    job.run(40)
    assert len(job.snapshots) == 1


def test_folder_that_never_rests_gets_snapshots(job):
    def hurry():
        for step in itertools.count():
            job.write("model.pt", b"%08d" % step)
            yield 0.008

    job.start(hurry())
    job.run(10)
    assert job.snapshots


def test_continuously_created_files_do_not_prevent_snapshots(job):
    def write_results():
        for letters in itertools.product("abcdefgh", repeat=3):
            job.write("".join(letters) + ".png", b"image")
            yield 0.3

    job.start(write_results())
    job.run(40)
    assert job.now - job.snapshots[-1].at < 20


def test_alternating_saves_do_not_prevent_snapshots(job):
    def take_turns():
        for name in itertools.cycle(("actor.pt", "critic.pt")):
            job.write(name, b"%f" % job.now)
            yield 1.0

    job.start(take_turns())
    job.run(60)
    assert job.now - job.snapshots[-1].at < 25


@pytest.mark.parametrize("stalls_after", ["mkdir", "weights"])
def test_save_that_stalls_while_the_link_is_behind_is_in_no_snapshot(tmp_path, stalls_after):
    attempt = Attempt(tmp_path)

    def program():
        for number in itertools.count(1):
            (folder := attempt.out / f"checkpoint-{number}").mkdir(parents=True)
            attempt._touch(folder)
            yield 8 if (number, stalls_after) == (9, "mkdir") else 0.01
            attempt.write(f"{folder.name}/model.bin", b"%08d" % number * 100)
            yield 8 if (number, stalls_after) == (9, "weights") else 0.01
            attempt.write(f"{folder.name}/optimizer.bin", b"%08d" % number * 100)
            attempt.delete(f"checkpoint-{number - 2}")
            yield 6

    attempt.start(program())
    attempt._due_at = attempt.now + 49  # the previous snapshot is being sent
    attempt.run(80)
    for taken in attempt.snapshots:
        restored = attempt.next_attempt(taken).out
        assert all(len(read(folder)) == 2 for folder in restored.iterdir())
    assert attempt.snapshots


def test_full_disk_is_reported_and_the_snapshot_is_taken_once_there_is_space(job):
    def no_room(size):
        raise OSError("there is no room")

    job.watcher.capture.make_room = no_room
    saved(job, model=b"1")
    assert (job.snapshots, job.watcher.problem) == ([], "no snapshot can be taken: there is no room")
    job.watcher.capture.make_room = lambda size: None
    job.run(15)
    assert (len(job.snapshots), job.watcher.problem) == (1, "")


# -- when the job exits ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("name", "data"),
    [("a.pt", zipped()), ("a.safetensors", safetensors()), ("a.pkl", pickle.dumps([1])), ("a.json", b'{"step": 12}')],
    ids=["zip", "safetensors", "pickle", "json"],
)
def test_half_a_file_is_recognised_by_its_format(job, name, data):
    job.write(name, data)
    with (job.out / name).open() as file:
        assert is_whole(file.fileno(), len(data), name[2:].encode()) is not False
    job.write(name, data[:-1] if name.endswith("json") else data[: -len(data) // 4])
    assert job.end().interruption == f"'out/{name}' is cut off"


def test_a_save_just_before_an_exit_with_an_error_is_kept(job):
    saved(job, model=b"1", optimizer=b"1")
    job.write("model.pt", b"2")
    job.write("optimizer.pt", b"2")
    job.end()
    assert read(job.next_attempt().out) == {"model.pt": b"2", "optimizer.pt": b"2"}


@pytest.mark.parametrize(
    "name", ["sample.png", "sample.wav", "samples.json", "samples.txt", "train.log", "metrics.csv"]
)
def test_smaller_file_beside_a_whole_checkpoint_does_not_spoil_the_save(job, name):
    for size in (500, 600, 200):
        job.run(60)
        job.write("last.pt", zipped() + bytes(size))
        job.write(name, b"%d" % size * size)
    assert job.end().interruption == ""


def test_the_files_of_an_interrupted_save_are_still_outputs(job):
    saved(job, model=b"1", optimizer=b"1")
    job.write("model.pt", b"22")
    final = job.end()
    assert (final.is_passed_over, job.store.tree(final.outputs.root).size) == (True, 3)
    assert final.interruption == "'out/model.pt' was saved without 'out/optimizer.pt'"


@pytest.mark.parametrize(("data", "is_kept"), [(b"unknown format", False), (zipped(), True)], ids=["unknown", "zip"])
def test_the_last_write_of_a_killed_process_counts_only_if_it_is_known_to_be_whole(job, data, is_kept):
    saved(job, model=b"1")
    job.write("model.pt", data)
    assert job.end(was_killed=True).is_passed_over != is_kept


def test_save_that_was_seen_closed_survives_a_kill(job):
    saved(job, model=b"1")
    job.write("model.pt", b"2")
    job.run(1.5)
    assert job.end(was_killed=True).interruption == ""


@pytest.mark.parametrize(("data", "is_restored"), [(b"unknown", True), (zipped()[:50], False)], ids=["unknown", "cut"])
def test_only_save_is_restored_despite_a_doubt_unless_it_is_certainly_unusable(job, data, is_restored):
    job.write("config.yaml", b"lr: 1")
    job.run(30)
    job.write("model.pt", data)
    final = job.end(was_killed=True)
    assert final.taken.snapshot.doubt
    assert final.is_passed_over != is_restored


@pytest.mark.parametrize("name", ["step-1.msgpack", "step-2.msgpack"])
def test_a_save_that_is_renamed_in_the_clock_tick_of_its_last_write_survives_a_kill(job, name):
    job.write("step-1.msgpack", b"old")
    job.run(30)
    job.write("draft", b"new")
    job.rename("draft", name)
    assert job.end(was_killed=True).interruption == ""
    assert read(job.next_attempt().out)[name] == b"new"


@pytest.mark.parametrize("how", ["cut off immediately", "only allocated", "allocated first", "overwritten"])
def test_a_write_in_place_is_not_taken_for_a_rename(job, how):
    job.write("step-1.npy", b"old")
    job.run(30)
    if how == "cut off immediately":
        job.write("step-2.npy", b"ne")
    elif how == "only allocated":
        job.write("step-2.npy", bytes(3))
    elif how == "allocated first":
        job.write("step-2.npy", bytes(3))
        job.advance(0.01)
        job.write("step-2.npy", b"n", "r+b")
    else:
        job.write("step-1.npy", b"n", "r+b")
        job.write("train.log", b"saving")
    assert job.end(was_killed=True).interruption.startswith("it was killed just after a write to 'out/step-")


@pytest.mark.parametrize("wiped", [False, True])
def test_files_left_by_a_power_cut_never_become_a_snapshot(job, wiped):
    if not wiped:
        job.write("model.pt", b"\0\0\0")
    job.advance(100)
    assert job.end(was_killed=True, is_unsynced=True).taken is None


def test_an_attempt_that_changed_nothing_adds_no_snapshot(job):
    saved(job, model=b"1")
    assert job.next_attempt().end().taken is None


def test_outputs_of_the_same_name_are_both_kept(job):
    job.write("a", b"declared")
    (job.job.outputs_folder / "out").write_text("in the output directory")
    assert [entry.path for entry in job.end(COMPLETED).outputs.entries] == [b"P2P_OUTPUT_DIR/out", b"out/a"]


def test_whole_directory_as_output_excludes_inputs_links_and_caches(tmp_path):
    job = Attempt(tmp_path, output_paths=["."], inputs={"data": {}}, links={"sets": "/usr"})
    for name in ("env/pyvenv.cfg", "data/a", "__pycache__/a.pyc", "model.pt"):
        job.write(f"../{name}", b"x")
    (job.job.work / "sets").symlink_to("/usr")
    final = job.end(COMPLETED)
    assert ([entry.path for entry in final.outputs.entries], final.left_out) == ([b"model.pt", b"out"], [])


# -- the restore -------------------------------------------------------------------------------------------------------


def test_a_restore_has_times_links_modes_and_odd_names(job):
    odd = os.fsdecode(b"run \xff\n\xc3\xa9/step-1/w.pt")
    job.write(odd, b"weights")
    (job.out / odd).chmod(0o755)
    (job.out / "empty").mkdir()
    (job.out / "last").symlink_to(job.out / odd)
    (job.out / "data").symlink_to("/usr/share")
    job.run(10)
    out = job.next_attempt().out
    assert read(out) == {
        odd: b"weights",
        "last": f"-> {odd}".encode(errors="surrogateescape"),
        "data": b"-> /usr/share",
    }
    for path in (odd, os.path.dirname(odd), "empty"):  # noqa: PTH120
        assert (out / path).stat().st_mtime_ns == (job.out / path).stat().st_mtime_ns
    assert ((out / odd).stat().st_mode & 0o777, (out / odd).stat().st_nlink) == (0o755, 1)


def test_hard_links_are_restored_as_one_file_and_equal_files_as_two(job):
    for name in ("step-1/games", "copy"):
        job.write(name, b"1")
    (job.out / "latest").hardlink_to(job.out / "step-1/games")
    job.run(10)
    after = job.next_attempt()
    after.write("latest", b"2", "ab")
    assert read(after.out) == {"step-1/games": b"12", "latest": b"12", "copy": b"1"}


def test_a_restore_in_a_directory_of_the_host_deletes_nothing(tmp_path):
    (host := tmp_path / "host").mkdir()
    job = Attempt(tmp_path, cwd=str(host))
    saved(job, model=b"complete", same=b"same")
    inode = (job.out / "same.pt").stat().st_ino
    job.write("model.pt", b"half")
    job.write("notes/mine.txt", b"the user's")
    job.next_attempt()
    assert read(host) == {
        "out/model.pt": b"complete",
        "out/same.pt": b"same",
        f"{ASIDE}/a.2/out/model.pt": b"half",
        f"{ASIDE}/a.2/out/notes/mine.txt": b"the user's",
    }
    assert (job.out / "same.pt").stat().st_ino == inode


@pytest.mark.usefixtures("either_staging")
def test_files_in_a_directory_of_the_host_stay_writable(tmp_path):
    job = Attempt(tmp_path, cwd=str(tmp_path))
    job.write("model.pt", b"weights")
    job.end(COMPLETED)
    assert ((status := (job.out / "model.pt").stat()).st_nlink, status.st_mode & stat.S_IWUSR) == (1, stat.S_IWUSR)


@pytest.mark.usefixtures("either_staging")
def test_a_hard_link_to_a_file_of_the_user_does_not_put_that_file_into_the_store(job, tmp_path):
    (mine := tmp_path / "mine.pt").write_bytes(b"weights")
    (job.job.outputs_folder / "model.pt").hardlink_to(mine)
    root = job.end(COMPLETED).outputs.root
    mine.write_bytes(b"changed")
    assert job.store.verify(root)


def test_a_restore_leaves_an_input_inside_an_output_alone(tmp_path):
    job = Attempt(tmp_path, inputs={"out/data/images": {}})
    job.write("data/images/a.png", b"input")
    saved(job, model=b"weights")
    after = Attempt(tmp_path, 2, job.store, **vars(job.job.spec))
    after.write("data/images/a.png", b"input")
    after.restore(job.snapshots[-1])
    assert read(after.out) == {"data/images/a.png": b"input", "model.pt": b"weights"}


@pytest.mark.parametrize("order", [1, -1])
def test_no_file_of_one_member_is_restored_below_a_link_of_another(order):
    entries = [Entry(b"out/a", stat.S_IFLNK, 0, b"/usr"), Entry(b"out/a/b/c", stat.S_IFREG, 0, b"")][::order]
    contents = Contents()
    for entry in entries:
        contents.add(entry, None)
    assert (list(contents.entries), contents.conflicts) == ([entries[0].path], {entries[1].path})


def during_the_next_copy(monkeypatch, action):
    """Act after the node has read the next part of a file, in either way."""
    actions = [action]

    def copy_and_act(copy, *arguments):
        result = copy(*arguments)
        if actions:
            actions.pop()()
        return result

    monkeypatch.setattr(into_store, "read_fully", partial(copy_and_act, into_store.read_fully))
    monkeypatch.setattr(mirror, "copy_range", partial(copy_and_act, mirror.copy_range))


@pytest.mark.usefixtures("either_staging")
@pytest.mark.parametrize("new", [b"new weights", b"new, longer weights", b"old weights, and more"])
def test_a_host_file_that_changes_during_the_final_copy_is_read_again(tmp_path, monkeypatch, new):
    job = Attempt(tmp_path, cwd=str(tmp_path))
    job.write("model.pt", b"old weights")
    job.advance(1)
    during_the_next_copy(monkeypatch, lambda: job.write("model.pt", new, "r+b"))
    (entry,) = job.end(COMPLETED).outputs.entries
    assert job.store.object_path(entry.object).read_bytes() == new


def test_a_host_file_that_never_stops_changing_fails_the_final_copy(tmp_path, monkeypatch):
    job, numbers, read_fully = Attempt(tmp_path, cwd=str(tmp_path)), itertools.count(), mirror.read_fully

    def rewrite():
        job.advance(1)
        job.write("model.pt", b"%8d" % next(numbers))

    rewrite()
    during_the_next_copy(monkeypatch, rewrite)
    monkeypatch.setattr(mirror, "read_fully", lambda *arguments: rewrite() or read_fully(*arguments))
    with pytest.raises(ChangedSinceListing, match=r"model\.pt"):
        job.end(COMPLETED)


@pytest.mark.parametrize("name", ["best.pt", "best.h5", "best_score.json"])
def test_last_save_is_kept_although_the_best_model_did_not_improve(job, name):
    for step in (b"1", b"2"):
        job.write(name, step)
        saved(job, last=step)
    job.write("last.pt", b"3")
    assert job.end().interruption == ""


@pytest.mark.parametrize("name", ["model.h5", "model.pdparams", "replay.gz"])
def test_truncated_part_of_an_unknown_format_spoils_the_first_save_after_a_resume(job, name):
    job.write(name, b"1" * 900)
    saved(job, optimizer=b"1")
    after = job.next_attempt()
    after.write("optimizer.pt", b"2")
    after.write(name, b"2" * 200)
    assert after.end().interruption == f"'out/{name}' is smaller than in the previous save"


def test_folder_that_lacks_its_state_is_no_complete_save(job):
    job.write("checkpoint-1/model.pt", b"1")
    job.write("checkpoint-1/trainer_state.json", b'{"log": "%s"}' % (b"1" * 200))
    job.run(30)
    after = job.next_attempt()
    after.write("checkpoint-2/model.pt", b"2")
    assert "lacks 'trainer_state.json'" in after.end().interruption


def test_best_model_is_a_whole_save_without_the_checkpoint():
    rhythm = SaveRhythm(0.0)
    for at, paths in ((10, [b"out/best.pt", b"out/epoch-2.pt"]), (20, [b"out/best.pt"])):
        rhythm.taken()
        rhythm.note([PathChange(path, at) for path in paths], looked=at - 1, now=at, is_due=True)
    assert rhythm.missing_partner(after_crash=True) is None


@pytest.mark.parametrize(("healthy_after", "kept"), [(1, b"2"), (-1, b"1")], ids=["before the fault", "after it"])
def test_last_save_on_a_failed_gpu_is_kept_only_if_the_gpu_was_healthy_afterwards(job, healthy_after, kept):
    saved(job, model=b"1")
    job.write("model.pt", b"2")
    trusted_until = job.now + healthy_after
    job.advance(60)
    job.write("train.log", b"CUDA error")
    job.watcher.before_stop()
    final = job.end(was_killed=True, trusted_until=trusted_until)
    assert job.snapshots[-1].period.until <= job.now, "the later saves of other members of a gang do not match it"
    assert read(job.next_attempt().out)["model.pt"] == kept
    assert final.interruption == ("" if kept == b"2" else "its GPU may have failed before it wrote 'out/model.pt'")


@pytest.mark.parametrize("ending", [COMPLETED, FAILED])
def test_outputs_have_a_write_that_changed_no_timestamp(job, ending):
    job.write("table", b"step 1")
    with (job.out / "table").open("r+b") as file, mmap.mmap(file.fileno(), 0) as table:
        table[:] = b"step 2"  # only the first write to a page changes the file's times
        job.run(30)
        table[:] = b"step 3"
    (entry,) = job.end(ending).outputs.entries
    assert job.store.object_path(entry.object).read_bytes() == b"step 3"


def test_staging_of_a_snapshot_is_freed_without_the_garbage_collector(job, monkeypatch):
    readings, copy_rest = [], instant.InstantReading.copy_rest

    def note_and_copy(self):
        readings.append(weakref.ref(self))
        copy_rest(self)

    monkeypatch.setattr(instant.InstantReading, "copy_rest", note_and_copy)
    saved(job, **{f"game-{n}": b"moves" for n in range(instant.PINNED + 1)})
    assert [reference() for reference in readings] == [None]
