"""What a snapshot may leave out, and that the restore names it."""

from __future__ import annotations

import itertools
import os
import time

import pytest

from coordination.queue.tables.snapshots import STOPPED
from p2p.snapshots.storing import mirror
from p2p.snapshots.timing import DEADLINE_SECONDS
from p2p.system.syscalls import birth_time_ns
from tests.unit.p2p.snapshots.attempt import Attempt, next_tick, read
from tests.unit.p2p.snapshots.test_capture import zipped

pytestmark = pytest.mark.system

LOOK_TEMPORARY = ["resnet-new", "distill-temp-4", "data-part-1", "run.tmp", "tmp-run", "tmp_resnet50", ".new"]


@pytest.fixture
def job(tmp_path):
    return Attempt(tmp_path)


@pytest.mark.parametrize("name", LOOK_TEMPORARY)
@pytest.mark.parametrize("path", ["{}/last.pt", "{}", "../../checkpoints/{}/last.pt", "../../checkpoints/{}"])
@pytest.mark.parametrize("earlier_saves", [0, 2])
def test_save_just_before_a_crash_is_restored_whatever_its_name(job, path, name, earlier_saves):
    path = path.format(name)
    job.out.mkdir()
    for step in range(earlier_saves):
        job.write(path, b"%d" % step)
        job.run(30)
    job.write(path, b"9")
    job.run(1)
    job.end()
    assert (job.next_attempt().out / path).read_bytes() == b"9"


@pytest.mark.parametrize("name", LOOK_TEMPORARY)
def test_kill_during_a_save_leaves_the_previous_one_whatever_its_name(job, name):
    job.write(f"{name}/last.pt", b"complete")
    job.run(30)
    job.start(job.write_slowly(f"{name}/last.pt", b"the next", 10))
    job.run(6)
    assert job.end(was_killed=True).interruption
    assert read(job.next_attempt().out) == {f"{name}/last.pt": b"complete"}


@pytest.mark.parametrize("name", ["resnet-new", "resnet-tmp", "tmp-resnet"])
def test_finished_save_is_kept_beside_a_folder_with_a_similar_name(job, name):
    job.write("resnet/last.pt", b"1")
    job.run(30)
    job.write(f"{name}/last.pt", b"2")
    job.end()
    assert read(job.next_attempt().out) == {"resnet/last.pt": b"1", f"{name}/last.pt": b"2"}


@pytest.mark.parametrize(
    ("finished", "draft", "data"),
    [
        ("last.pt", "last.pt.tmp", b"half"),
        ("step-1/model.pt", "step-2.part/model.pt", b"half"),
        ("last.pt", "tmpk2x9w_1a", zipped()[:50]),
        ("checkpoint-1/model.pt", "tmp-checkpoint-2/model.pt", zipped()[:50]),
        ("step-1/model.pt", "ckpt.tmp/model.pt", zipped()),
    ],
    ids=["suffix", "folder", "random name", "prefix", "same files"],
)
def test_draft_of_the_next_save_is_left_out_and_named(job, finished, draft, data):
    job.write(finished, zipped())
    job.run(1)
    job.write(draft, data)
    assert not job.end(was_killed=True).interruption
    after = job.next_attempt()
    assert read(after.out) == {finished: zipped()}
    assert after.contents.left_out == {b"declared/out/" + draft.split("/")[0].encode()}


@pytest.mark.parametrize("earlier", [[], ["step-1/model.pt"]], ids=["first save", "later save"])
def test_folder_that_is_written_slowly_stays_a_draft(job, earlier):
    job.out.mkdir()
    for name in earlier:
        job.write(name, zipped())
    for name in ("model.pt", "optimizer.pt", "scheduler.pt"):
        job.run(15)
        job.write(f"step-2.tmp/{name}", zipped())
    job.end(was_killed=True)
    assert list(read(job.next_attempt().out)) == earlier


@pytest.mark.parametrize("name", ["tmp_resnet", "resnet.new"])
def test_folder_in_use_is_kept_despite_an_unfinished_file(job, name):
    job.write("resnet/last.pt", b"0")
    job.write(f"{name}/trace.json", b'[{"at": 1},')
    for step in range(4):
        job.write(f"{name}/last.pt", b"%d" % step)
        job.run(60)
    assert read(job.next_attempt().out)[f"{name}/last.pt"] == b"3"


def test_numbered_folder_with_several_saves_is_no_draft(job):
    for step in (1, 2, 3):
        job.write(f"resnet50.new/step-{step}.pt", b"%d" % step)
        job.run(10)
    job.end()
    assert len(read(job.next_attempt().out)) == 3


def test_shards_of_a_first_draft_are_not_a_rotated_save(job):
    for shard in (1, 2):
        job.run(2)
        job.write(f"step-1.tmp/model-0000{shard}-of-00003.pt", zipped())
    job.end(was_killed=True)
    assert read(job.next_attempt().out) == {}


def test_numbered_parts_of_a_first_draft_are_not_several_saves(job):
    job.run(1)
    for layer in (0, 1):
        job.write(f"step-1.tmp/layer_{layer}.pt", zipped())
    job.end()
    assert read(job.next_attempt().out) == {}


def test_draft_is_recognized_by_its_birth_time_after_a_restart_of_the_node(job):
    job.write("last.pt", zipped())
    if not birth_time_ns(os.fsencode(job.out)):
        pytest.skip("the file system records no birth times")
    next_tick(job.folder)
    job.write("last.pt.tmp", zipped()[:50])
    job.watch(is_adopted=True)
    job.end(was_killed=True)
    assert list(read(job.next_attempt().out)) == ["last.pt"]


def test_path_of_resume_with_is_no_draft(tmp_path):
    job = Attempt(tmp_path, resume_with=["--resume", "out/resnet.new/last.pt"])
    job.write("resnet/last.pt", b"1")
    job.write("resnet.new/last.pt", b"2")
    job.end()
    assert len(read(job.next_attempt().out)) == 2


@pytest.mark.parametrize("below", ["/last.pt", ""], ids=["folder", "file"])
def test_restart_of_the_node_makes_no_draft_of_a_save(job, monkeypatch, below):
    job.write(f"resnet{below}", b"1")
    job.write(f"resnet.new{below}", b"2")
    job.run(3 * DEADLINE_SECONDS)
    job.watch(is_adopted=True)
    monkeypatch.setattr(time, "time_ns", lambda: round(job.now * 1e9))
    job.end()
    assert len(read(job.next_attempt().out)) == 2


def test_draft_is_not_restored_after_an_orderly_stop_but_hidden_files_are(job):
    for name in (".metadata", "step-1", "step-2.tmp"):
        job.run(1)
        job.write(f"../../checkpoints/{name}", b"x")
    job.end(STOPPED, was_asked=True)
    assert sorted(read(job.next_attempt().job.checkpoints_folder)) == [".metadata", "step-1"]


@pytest.mark.parametrize("change", ["counter", "rewritten log", "deletion", "rename"])
def test_draft_stays_if_the_rest_was_never_a_state_without_it(job, change):
    for name in ("shard-0", "shard-1", "progress", "progress.log"):
        job.write(name, b"1\n")
    job.run(1)
    if change == "rename":
        job.rename("shard-1", "shard-2.part")
    job.write("shard-2.part", b"rows", "ab")
    if change == "deletion":
        job.delete("shard-1")
    elif change != "rename":
        job.write("progress" if change == "counter" else "progress.log", b"22\n")
    job.end()
    assert read(job.next_attempt().out) == read(job.out)


@pytest.mark.parametrize("has_ended", [False, True])
def test_log_loses_the_lines_about_a_draft_that_is_left_out(job, has_ended):
    job.write("shard-1", b"rows")
    job.write("done.log", b"1\n")
    job.run(1)
    before = read(job.out)
    job.write("shard-2.part", b"rows")
    job.write("done.log", b"2\n", "ab")
    job.end() if has_ended else job.run(10)
    assert read(job.next_attempt().out) == before


@pytest.mark.parametrize("has_ended", [False, True])
def test_log_that_was_also_edited_is_not_cut_back(job, has_ended):
    job.write("shard-1", b"rows")
    job.write("tasks.log", b"-\n" * 50_000)
    job.run(1)
    before = read(job.out)
    job.write("shard-2.part", b"rows")
    with (job.out / "tasks.log").open("r+b") as file:
        file.seek(50_000)
        file.write(b"x")
    job.write("tasks.log", b"done\n", "ab")
    job.end() if has_ended else job.run(DEADLINE_SECONDS + 10)
    assert read(job.next_attempt().out) in (before, read(job.out))


def test_draft_stays_if_a_file_may_have_been_deleted_after_its_creation(job):
    job.write("notes", b"1")
    job.run(30)
    job.write("shard-1", b"rows")
    job.watcher._activity.look()
    job.watcher._activity.forget_earlier()
    next_tick(job.folder)
    job.write("shard-2.part", b"rows")
    job.delete("shard-1")
    assert "shard-2.part" in read(job.next_attempt(job.end().taken).out)


@pytest.mark.parametrize(("mapped", "is_left_out"), [("counter", False), ("games-shm", True)])
def test_draft_stays_beside_a_mapped_file_other_than_the_index_of_a_database(job, mapped, is_left_out):
    job.mapped.add(mapped)
    for name in ("shard-1", "games-wal", mapped):
        job.write(name, b"1")
    job.run(1)
    job.write("shard-2.part", b"rows")
    job.end()
    assert ("shard-2.part" not in read(job.next_attempt().out)) == is_left_out


def test_draft_that_stays_is_protected_at_the_deadline(job):
    job.write("shard-1", b"rows")
    job.run(30)
    job.write("shard-2.part", b"rows")
    job.run(DEADLINE_SECONDS + 3)
    assert read(job.next_attempt().out) == read(job.out)


def test_file_that_is_never_renamed_is_no_draft(job):
    def save_both():
        for step in itertools.count():
            job.write("model", b"%d" % step)
            job.write("model.new", b"%d" % step)
            yield 10

    job.start(save_both())
    job.run(41)
    job.end()
    assert read(job.next_attempt().out) == {"model": b"4", "model.new": b"4"}


def test_program_that_is_always_writing_a_draft_gets_snapshots(job):
    def hurry():
        for step in itertools.count():
            yield from job.write_slowly("model.pt.tmp", b"%08d" % step, 0.008)
            job.rename("model.pt.tmp", "model.pt")

    job.start(hurry())
    job.run(30)
    assert job.now - job.snapshots[-1].at < 20
    assert list(read(job.next_attempt().out)) == ["model.pt"]


@pytest.mark.parametrize("has_ended", [False, True])
def test_checkpoint_that_becomes_unreadable_stays_in_the_snapshots(job, monkeypatch, has_ended):
    job.write("last.pt", b"1")
    job.run(30)
    open_quietly = mirror.open_quietly

    def deny(location):
        if location.endswith((b"last.pt", b"secret")):
            raise PermissionError(13, "Permission denied")
        return open_quietly(location)

    monkeypatch.setattr(mirror, "open_quietly", deny)
    monkeypatch.setattr(os, "access", lambda path, mode: False)
    job.write("last.pt", b"2")
    job.write("secret", b"2")
    job.end() if has_ended else job.run(30)
    after = job.next_attempt()
    assert (read(after.out), after.contents.left_out) == ({"last.pt": b"1"}, {b"declared/out/secret"})
