"""From the saves of a followed job to the folder of its follower, on real files with a simulated clock."""

from __future__ import annotations

import errno
import os
import shutil
import subprocess
import sys
import uuid
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import Random

import pytest

from coordination.queue.tables.snapshots import COMPLETED
from p2p.features.components.delivery.cutting import Cutter
from p2p.features.components.delivery.editions import EditionFile, Notes
from p2p.features.components.delivery.followed_folder import FollowedFolder
from p2p.features.components.delivery.volumes import Volumes
from p2p.job_folder import job_moves
from p2p.runner.confinement import landlock
from p2p.runner.linux.processes import read_stat
from p2p.snapshots.listing.places import SnapshotPlaces
from p2p.snapshots.restored import contents_of
from p2p.snapshots.storing.files import SnapshotContents, StagingFolder
from p2p.snapshots.writers import JobWriters
from p2p.system.reach import Reach
from p2p.transfer.tree import BadTree, Entry
from p2p.worker.outputs import changes
from tests.support.pauses import local_pauser
from tests.unit.p2p.features.components.delivery.folders import Follower, Source, uploaded
from tests.unit.p2p.snapshots.attempt import read
from tests.unit.p2p.snapshots.test_guarantee import CHATTER, LOGS, PATTERNS, Program, saved_in

pytestmark = pytest.mark.system
SEEDS = int(os.environ.get("P2P_SNAPSHOT_SEEDS", "7"))


@pytest.mark.parametrize("seed", range(SEEDS))
def test_follower_sees_only_what_a_shared_disk_had_between_two_saves(tmp_path, monkeypatch, source, seed):
    """The reader looks after every change of its folder, unless it is paused. Even then its files are whole."""
    dice, seen, is_paused = Random(seed), [0], False
    program = Program(source, dice, PATTERNS[seed % len(PATTERNS)])

    @contextmanager
    def paused():
        nonlocal is_paused
        is_paused = True
        yield
        is_paused = False

    def look():
        now = saved_in(follower.out)
        assert all(any(state.get(name) == data for state in program.states) for name, data in now.items())
        if not is_paused:
            seen.append(program.states.index(now))

    def rename(*paths, real=job_moves.rename):
        real(*paths)
        look()

    follower = Follower(tmp_path, source.store, paused=paused)
    monkeypatch.setattr(job_moves, "rename", rename)
    source.start(program.run())
    source.publish(program.startup + max(6 * program.period, 45))
    for n in range(len(source.editions)):
        if dice.random() < 0.3:
            follower.restart_node()
        if dice.random() < 0.7 or n == len(source.editions) - 1:
            before, times = read(follower.out), follower.mtimes()
            after = follower.get(source.save(n) if dice.random() < 0.8 else source.save(dice.randrange(n + 1)))
            look()
            for name in after.keys() - {*LOGS, CHATTER}:
                mtime = follower.mtimes()[name]
                assert (
                    mtime == times[name] if before.get(name) == after[name] else mtime > max(times.values(), default=0)
                )
    follower.get(source.save())
    look()
    assert seen == sorted(seen)
    assert seen[-1] >= len(program.states) - 1 - max(2, 20 / program.period)
    assert follower.codes() == []


READER = """
import os, select, sys
def read(name):
    with open(f"{sys.argv[1]}/{name}") as file:
        return file.read()
print(flush=True)
while not select.select([0], [], [], 0)[0]:
    first, others, again = read("0"), {read(name) for name in os.listdir(sys.argv[1])}, read("0")
    assert first != again or others == {first}, (first, others)
"""


def test_running_reader_never_sees_two_saves_mixed(tmp_path, source):
    processes = []
    writers = JobWriters(lambda: [read_stat(process.pid) for process in processes], local_pauser(source.job))
    follower = Follower(tmp_path, source.store, paused=writers.paused)
    saves = [source.saved({str(name): b"%d" % step for name in range(8)}) for step in range(15)]
    follower.get(saves[0])
    with subprocess.Popen(
        [sys.executable, "-c", READER, follower.out], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as reader:
        reader.stdout.readline()
        processes.append(reader)
        for save in saves[1:]:
            follower.get(save)
    assert reader.returncode == 0


def test_files_appear_in_the_order_of_their_save_and_a_new_directory_whole(monkeypatch, source, follower):
    follower.get(source.saved({"step-1/z": b"1", "step-1/a": b"1", "latest": b"step-1"}))
    inode, views = follower.out.stat().st_ino, []
    monkeypatch.setattr(job_moves, "rename", lambda *paths: (Path.rename(*paths), views.append(read(follower.out))))
    last = follower.get(source.saved({"step-2/z": b"2", "step-2/a": b"2", "latest": b"step-2"}, deleted=["step-1"]))
    both = {"step-1/z": b"1", "step-1/a": b"1", "step-2/z": b"2", "step-2/a": b"2"}
    assert views == [both | {"latest": b"step-1"}, both | {"latest": b"step-2"}]
    assert sorted(last, key=follower.mtimes().get) == ["step-2/z", "step-2/a", "latest"]
    assert (sorted(path.name for path in follower.out.iterdir()), follower.out.stat().st_ino) == (
        ["latest", "step-2"],
        inode,
    )


@pytest.mark.parametrize(("period", "gap", "most"), [(600, 0.1, [9.1, 3.1, 3.1]), (600, 3, [9.1, 7.1, 7.1])])
def test_save_after_a_long_pause_is_taken_within_seconds(source, period, gap, most):
    for step, seconds in enumerate(most):
        source.publish(period)
        source.write("model.pt", b"%d" % step)
        source.publish(gap)
        source.write("config.json", b"%d" % step)
        source.publish(seconds)
        assert len(source.editions) == step + 2  # the first is empty


@pytest.mark.parametrize(
    ("name", "most_seconds"),
    [
        (lambda dice: uuid.UUID(int=dice.getrandbits(128)), 9),
        (lambda dice: dice.randrange(10**9) if dice.random() < 0.7 else "".join(dice.choices("abcdefgh", k=9)), 20),
    ],
)
def test_player_that_is_never_quiet_is_delivered(source, name, most_seconds):
    def play(dice):
        while True:
            source.write(f"game-{name(dice)}.npz", b"moves")
            yield 0.5

    source.advance(600)
    source.start(play(Random(0)))
    source.publish(15)
    for _ in range(2):
        before = len(source.editions)
        source.publish(most_seconds)
        assert len(source.editions) > before


@pytest.mark.parametrize(("path", "snapshots"), [("out/initial.pt", 1), ("learn.py", 0)])
def test_files_with_which_the_source_starts_are_in_a_snapshot(tmp_path, path, snapshots):
    """A learner may wait for games of its initial model."""
    source = Source(tmp_path, output_paths=["."])
    source.out.mkdir()
    (source.job.work / path).write_bytes(b"0")
    source.watcher.start_from(contents_of({}, 0, source.store))
    source.run(60)
    assert len(source.snapshots) == snapshots
    assert not snapshots or Follower(tmp_path, source.store).get(source.from_snapshot()) == {"initial.pt": b"0"}


@pytest.mark.parametrize("which", [{"rank": 1}, {"array": {"index": 1}}])
def test_uploaded_model_of_another_member_does_not_return_as_a_new_file(tmp_path, which):
    store, root = uploaded(tmp_path, {"model.pt": b"untrained"})
    first = Source(tmp_path, 0, store, working_dir=root)
    other = Source(tmp_path, 1, store, working_dir=root, **which)
    saves = first.saved({"model.pt": b"trained"}) + other.saved({"model.pt": b"untrained", "own": b"1"})
    follower = Follower(tmp_path, store, {"model.pt": b"untrained"})
    assert (follower.get(saves), follower.codes()) == ({"model.pt": b"trained", "own": b"1"}, [])


def test_followed_folder_that_is_a_file_is_reported(source):
    source.out.write_bytes(b"1")
    assert source.publish()[0].notes.skipped == ("'out' is not a folder",)


def test_tree_has_only_the_followed_folder_also_after_completion(tmp_path):
    source = Source(tmp_path, output_paths=["."])
    (source.job.work / "private").write_bytes(b"1")
    source.write("model", b"2")
    source.end(COMPLETED)
    assert Follower(tmp_path, source.store).get(source.from_snapshot()) == {"model": b"2"}
    assert source.snapshots[-1].snapshot.followed["out"].files == 2  # with its notes


def test_links_inside_the_folder_are_delivered_and_others_reported(source, follower):
    source.write("step-1/model", b"1")
    for name, target in {"absolute": source.out / "step-1", "relative": "step-1", "outside": "/etc"}.items():
        (source.out / name).symlink_to(target)
    (save,) = saves = source.saved()
    assert follower.get(saves) == {"step-1/model": b"1", "absolute": b"-> step-1", "relative": b"-> step-1"}
    assert save.notes.skipped == ("'outside' is unreadable, or leads out of the folder",)


def test_file_and_directory_replace_each_other(source, follower):
    follower.get(source.saved({"a": b"1", "b/c": b"1"}))
    assert follower.get(source.saved({"a/d": b"2", "b": b"2"}, deleted=["a", "b"])) == {"a/d": b"2", "b": b"2"}
    assert (follower.codes(), list(follower.job.folder.glob(".p2p-follow/**/displaced-*"))) == ([], [])


def test_uploaded_files_stay_until_the_source_replaces_or_deletes_them(tmp_path):
    seeds = {"same": b"0", "replaced": b"0", "deleted": b"0"}
    store, root = uploaded(tmp_path, seeds)
    source = Source(tmp_path, store=store, working_dir=root)
    follower = Follower(tmp_path, store, seeds | {"only-here": b"0"})
    before = follower.mtimes()
    assert follower.get(source.saved({"same": b"0", "replaced": b"1"})) == {
        "same": b"0",
        "replaced": b"1",
        "only-here": b"0",
    }
    assert (follower.mtimes()["same"], follower.codes()) == (before["same"], [])


def test_consumed_files_do_not_come_back_until_they_are_written_again(source, follower):
    follower.get(source.saved({"1": b"a", "2": b"b"}))
    shutil.rmtree(follower.out)
    follower.restart_node()
    assert follower.get(source.saved({"2": b"b", "3": b"c"})) == {"2": b"b", "3": b"c"}


def test_followers_own_files_are_never_lost_silently(source, follower):
    follower.get(source.saved({"changed": b"1", "dropped": b"1"}))
    for name in ("changed", "dropped", "own"):
        (follower.out / name).write_bytes(b"mine")
        os.utime(follower.out / name, (1, 1))
    after = follower.get(source.saved({"changed": b"2"}, deleted=["dropped"]))
    assert after == {"changed": b"2", "dropped": b"mine", "own": b"mine"}
    assert [path.read_bytes() for path in follower.job.folder.glob(".p2p-follow/**/displaced-*/changed")] == [b"mine"]
    assert follower.codes() == ["followed_conflict", "followed_not_kept"]


def test_copies_merge_and_keep_both_of_two_files_with_one_name(tmp_path, source, follower):
    other = Source(tmp_path, 1, source.store)
    follower.get(other.saved({"0.tar.gz": b"b", "README": b"same"}))
    merged = {"0.tar.gz": b"b", "0.copy0.tar.gz": b"a", "README": b"same"}
    assert follower.get(source.saved({"0.tar.gz": b"a", "README": b"same"})) == merged
    assert follower.codes() == ["followed_conflict"]
    follower.restart_node()
    saves = other.saved(deleted=["0.tar.gz"]) + source.saved({"0.tar.gz": b"c"}, deleted=["README"])
    assert follower.get(saves) == {"0.copy0.tar.gz": b"c", "README": b"same"}


def test_warnings_can_be_encoded_whatever_the_names(tmp_path, source, follower):
    name = os.fsdecode(b"game-\xff")
    (follower.out / f"own-{name}").write_bytes(b"1")
    (follower.out / name).write_bytes(b"2")
    follower.get(source.saved({name: b"a"}) + Source(tmp_path, 1, source.store).saved({name: b"b"}))
    warnings = [*follower.followed.warnings(), *follower.followed.not_kept()]
    assert [b"game-" in warning["message"].encode() for warning in warnings] == [True] * 3


def test_full_disk_keeps_the_last_delivery_and_no_leftovers(monkeypatch, source, follower):
    first, second = follower.get(source.saved({"a": b"1", "b": b"1"})), source.saved({"a": b"2", "b": b"3"})

    def copy_one(entry, target, real=source.store.copy_object):
        if target.name == "b":
            raise OSError(errno.ENOSPC, "full")
        real(entry, target)

    with monkeypatch.context() as patch, pytest.raises(OSError, match="full"):
        patch.setattr(source.store, "copy_object", copy_one)
        follower.get(second)
    assert (read(follower.out), list(follower.job.folder.rglob("staged"))) == (first, [])
    assert follower.get(second) == {"a": b"2", "b": b"3"}


def test_delivery_that_a_restart_has_interrupted_is_completed(monkeypatch, source, follower):
    follower.get(source.saved({"a": b"1", "b": b"1"}))
    second = source.saved({"a": b"2", "b": b"2"})
    with monkeypatch.context() as patch, pytest.raises(ZeroDivisionError):
        patch.setattr(job_moves, "rename", lambda *paths: (Path.rename(*paths), 1 / 0))
        follower.get(second)
    follower.restart_node()
    assert (follower.get(second), follower.codes()) == ({"a": b"2", "b": b"2"}, [])


@pytest.mark.parametrize("is_confined", [False, True])
def test_links_of_the_follower_are_not_followed(tmp_path, source, follower, is_confined):
    if is_confined and not landlock.version():
        pytest.skip("the kernel has no Landlock")
    follower.job.reach = Reach((), (follower.job.directory,)) if is_confined else None
    (elsewhere := tmp_path / "elsewhere").mkdir()
    (elsewhere / "a").write_bytes(b"kept")
    (follower.out / "folder").symlink_to(elsewhere)
    (follower.out / "file").symlink_to(elsewhere / "a")
    assert follower.get(source.saved({"folder/a": b"1", "file": b"1"})) == {"folder/a": b"1", "file": b"1"}
    shutil.rmtree(follower.out)
    follower.out.symlink_to(elsewhere)
    with pytest.raises(NotADirectoryError):
        follower.get(source.saved({"a": b"2"}))
    assert read(elsewhere) == {"a": b"kept"}


@pytest.mark.skipif(not landlock.version(), reason="the kernel has no Landlock")
def test_confined_follower_is_paused_with_the_rights_of_the_node(tmp_path, source):
    listed = []

    def paused():
        listed.append(read_stat(os.getpid()))
        (pause := ExitStack()).callback(lambda: listed.append(read_stat(os.getpid())))
        return pause

    follower = Follower(tmp_path, source.store, paused=paused)
    follower.job.reach = Reach((), (follower.job.directory,))
    for content in (b"1", b"2"):
        follower.get(source.saved({"a": content, "b": content}))
    assert listed
    assert None not in listed


@pytest.mark.parametrize("entry", [Entry(b"../a", 0o100644, 0, b""), Entry(b"a", 0o120777, 0, b"..")])
def test_edition_that_leads_out_of_the_folder_is_rejected(tmp_path, source, entry):
    cutter = Cutter(source.store, SnapshotContents({}, StagingFolder(str(tmp_path))), int)
    roots, trees = Volumes().pack({entry.path: EditionFile.of(entry, 0)}, Notes(), source.store, cutter.stage)
    for tree in trees:
        source.store.add(tree, cutter.sources, link=False)
    source.editions.append(roots)
    with pytest.raises(BadTree):
        source.save()


def test_file_of_one_copy_is_not_written_through_a_link_of_another(tmp_path, source, follower):
    source.write("real/a", b"1")
    (source.out / "name").symlink_to("real")
    os.utime(source.out / "name", (source.now + 1, source.now + 1), follow_symlinks=False)
    other = Source(tmp_path, 1, source.store)
    other.now += 10
    assert follower.get(source.saved() + other.saved({"name/b": b"2"})) == {"real/a": b"1", "name/b": b"2"}
    assert "followed_conflict" in follower.codes()


def test_follower_cannot_change_the_store(source, follower, tmp_path):
    follower.get(saves := source.saved({"model": b"1"}))
    (follower.out / "model").write_bytes(b"2")
    assert Follower(tmp_path, source.store, name="c.1").get(saves) == {"model": b"1"}


def test_followers_in_one_directory_of_a_host_share_its_files(tmp_path, source):
    (host := tmp_path / "host").mkdir()
    first, second = (Follower(tmp_path, source.store, name=name, cwd=str(host)) for name in ("b.1", "c.1"))
    saves = [source.saved({"model": b"%d" % step}) for step in range(3)]
    got = [
        follower.get(saves[n])["model"]
        for follower, n in ((first, 0), (second, 1), (first, 0), (first, 2), (second, 2))
    ]
    assert (got, first.codes(), second.codes()) == ([b"0", b"1", b"1", b"2", b"2"], [], [])


def test_nothing_is_delivered_into_the_directory_where_the_source_writes(tmp_path):
    (host := tmp_path / "host").mkdir()
    source = Source(tmp_path, cwd=str(host))
    source.job.id = "a.0"
    FollowedFolder(source.job, "out", JobWriters(list)).mark_as_source()
    saves = source.saved({"model": b"old"})
    source.write("model", b"new")
    assert Follower(tmp_path, source.store, cwd=str(host)).get(saves) == {"model": b"new"}


@pytest.mark.parametrize("outputs", [[], ["."], ["out"], ["out/best"]])
def test_followed_files_are_not_the_followers_own(tmp_path, source, outputs):
    follower = Follower(tmp_path, source.store, working_dir="0" * 64, output_paths=outputs)
    job, follower.job.started_ms = follower.job, 1
    changes.record_start(job)
    follower.get(source.saved({"best/model.pt": b"1"}))
    assert (SnapshotPlaces(job).list(), list(changes.changes(job)), list(changes.strays(job))) == ({}, [], [])
