"""A restored folder has the modes and the order of times that the job left, and a warning names what differs."""

from __future__ import annotations

import os
import shutil
import stat
import tempfile
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from coordination.queue.tables.snapshots import Recorded
from p2p.snapshots import statuses
from p2p.snapshots.listing import project_manifest
from p2p.snapshots.restore import Restore, shortfall_warnings
from p2p.snapshots.restored import contents_of
from p2p.snapshots.storing import into_store
from p2p.snapshots.storing.files import ChangedSinceListing
from p2p.system.job_user import JobUser, acting
from p2p.transfer import durable
from p2p.transfer.project_manifest import ProjectManifest
from p2p.transfer.sending.scan import scan
from p2p.worker.folders import job_folders
from p2p.worker.lifecycle.preparing import record
from tests.unit.p2p.snapshots.attempt import Attempt, next_tick
from tests.unit.p2p.worker.snapshots.test_job_snapshots import node  # noqa: F401 - a fixture

DAY_NS = 86_400 * 10**9
MODES = {
    "work/out/b.pt": 0o444,
    "work/out/done": 0o555,
    "checkpoints/z.pt": 0o640,
    "work/out/latest": None,
    "work/out/done/a.pt": 0o400,
    "outputs/shared": 0o3770,
    "outputs/shared/run.sh": 0o755,
    "work/out/a.pt": 0o600,
}


def populate(top):
    """The paths get their ctimes in the order of `MODES`, their mtimes in the opposite one, and atimes in a third."""
    for name in ("work/out/done", "outputs/shared"):
        (top / name).mkdir(parents=True)
    (top / "work/out/latest").symlink_to("a.pt")
    for name in MODES:
        if not os.path.lexists(top / name):
            (top / name).write_text(name)
    for number, (name, mode) in enumerate(MODES.items()):
        next_tick(top)
        if mode is not None:
            (top / name).chmod(mode)
        os.utime(top / name, ns=((200 + number * 3 % 8) * DAY_NS, (100 - number) * DAY_NS), follow_symlinks=False)


def appearance(top):
    """Reading a link always changes its atime."""
    found = {name: (top / name).lstat() for name in MODES}
    atimes = {name: status.st_atime_ns for name, status in found.items() if not stat.S_ISLNK(status.st_mode)}
    ctimes = sorted({status.st_ctime_ns for status in found.values()})
    return atimes, {
        name: (status.st_mode, status.st_mtime_ns, ctimes.index(status.st_ctime_ns)) for name, status in found.items()
    }


def add(node, name, **fields):  # noqa: F811
    job = node.add(name, output_paths=["out"], **fields)
    job.work.mkdir(exist_ok=True)
    return job


async def retry(node, name):  # noqa: F811
    job = add(node, name, attempt=2, snapshots=[Recorded(1, 0, {0: node.recorded[-1]}).for_worker()])
    record(job, await node.snapshots.restore(job))
    return job


async def test_modes_and_times_outlast_two_restores_and_the_reads_of_the_node(node):  # noqa: F811
    job = add(node, "a")
    populate(job.folder)
    expected = appearance(job.folder)
    for name in "bc":
        await node.save(job, name=f"before-{name}")
        await node.turn()
        assert appearance(job.folder) == expected
        job = await retry(node, name)
        assert job.resumption.has_read_restored is False
        assert (appearance(job.folder), list(job.preparation.restore_warnings)) == (expected, [])


@pytest.mark.parametrize("again", ["never", "immediately", "after a restart"])
def test_snapshot_has_the_modes_and_times_from_before_the_store_linked_the_files(tmp_path, monkeypatch, again):
    monkeypatch.setattr(into_store, "MEMORY_FILES", 0)
    attempt = Attempt(tmp_path)
    populate(attempt.job.folder)
    expected = appearance(attempt.job.folder)
    final = attempt.end()
    assert appearance(attempt.job.folder) != expected
    if again == "after a restart":
        attempt.watch(is_adopted=True)
    if again != "never":
        final = attempt.end()
    assert appearance(attempt.next_attempt(final.taken).job.folder) == expected


def test_files_that_are_already_present_take_their_place_in_the_order(tmp_path):
    attempt = Attempt(tmp_path)
    populate(attempt.job.folder)
    expected, taken = appearance(attempt.job.folder), attempt.end().taken
    second = Attempt(tmp_path, 2, attempt.store)
    second.out.mkdir()
    shutil.copy2(attempt.out / "a.pt", second.out)
    inode = (second.out / "a.pt").stat().st_ino
    second.restore(taken)
    assert (appearance(second.job.folder), (second.out / "a.pt").stat().st_ino) == (expected, inode)


def test_members_of_a_gang_are_ordered_by_mtime_and_each_one_by_ctime():
    early = statuses.order_of(0, {b"a1": 10, b"a3": 30, b"copy": 1}, {b"a1": 100, b"a3": 101, b"copy": 102})
    order = early | statuses.order_of(1, {b"b2": 20, b"b4": 40}, {b"b2": 900, b"b4": 901})
    assert sorted(order, key=order.get) == [b"a1", b"b2", b"a3", b"copy", b"b4"]


@pytest.fixture
def ordinary_user(monkeypatch):
    """A folder, and a context in which this thread has no privileges over files."""
    folder = Path(tempfile.mkdtemp())
    user = JobUser("nobody", 65534, 65534, (), "/") if os.geteuid() == 0 else None
    if user is not None:
        user.make_folder(folder)
        monkeypatch.setattr(durable, "os", SimpleNamespace(**vars(os) | {"geteuid": lambda: user.uid}))
    yield folder, acting(user) if user else nullcontext()
    job_folders._delete(folder)


def test_ordinary_user_restores_into_read_only_folders_of_the_host_and_cleans_up(tmp_path, ordinary_user):
    folder, unprivileged = ordinary_user
    attempt = Attempt(tmp_path)
    populate(attempt.job.folder)
    contents = contents_of({0: attempt.store.tree(attempt.end().taken.snapshot.whole.root)}, 0, attempt.store)
    with unprivileged:
        (out := folder / "host/out").mkdir(parents=True)
        for name in ("done", "later"):
            (out / name).mkdir()
            (out / name / "a.pt").write_text("after the snapshot")
            (out / name).chmod(0o555)
        places = Attempt(folder / "jobs", 2, attempt.store, cwd=str(folder / "host")).places
        restore = Restore(places, attempt.store, "a.2")
        for place in places.all:
            restore.place(place, contents)
        restore.set_statuses(contents)
        assert ((out / "done/a.pt").read_text(), (out / "later").exists()) == ("work/out/done/a.pt", False)
        assert stat.S_IMODE((out / "done").stat().st_mode) == 0o555
        (out / "done").chmod(0o755)
        (out / "done").rename(places.folder / "done")
        (places.folder / "done").chmod(0o555)
        job_folders.delete_attempts(folder / "jobs", lambda job, attempt: True)
        assert not places.folder.exists()


def test_files_of_earlier_runs_are_uploaded_in_the_order_of_their_mtimes(tmp_path):
    job = Attempt(tmp_path).job
    times = {b"%d.pt" % number: (50 - number) * DAY_NS for number in range(12)}
    for name in times:
        (job.work / name.decode()).write_bytes(name)
    project_manifest.apply(job, scan(job.work).tree, ProjectManifest(times, brought=list(times)).packed())
    ctimes = [(job.work / name.decode()).stat().st_ctime_ns for name in reversed(times)]
    assert ctimes == sorted(set(ctimes))


# -- warnings ----------------------------------------------------------------------------------------------------------


def warnings_after(attempt, change, rank=0):
    """Return the codes, paths and messages for a restore of the files after they were captured and `change`d."""
    capture = attempt.watcher.capture
    with capture.of(attempt.places.list()) as files:
        capture.link(files)
        change(files)
        capture.keep(files, [tree := files.whole()])
    places, contents = Attempt(attempt.folder, 2, attempt.store).places, contents_of({0: tree}, rank, attempt.store)
    found = shortfall_warnings(places, contents, 0)
    return [(warning["code"], warning["fields"].get("paths"), warning["message"]) for warning in found]


@pytest.mark.parametrize("rank", [0, 1])
def test_restore_names_each_flaw_and_what_the_program_gets_instead(tmp_path, rank):
    attempt = Attempt(tmp_path)
    for name in ("absent", "earlier", "fine", "torn"):
        attempt.write(name, name.encode())

    def spoil(files):
        absent, earlier, torn = (b"declared/out/" + name for name in (b"absent", b"earlier", b"torn"))
        del files.entries[absent]
        files.earlier[earlier] = files.listing[earlier], files.entries.pop(earlier)
        files.flaws |= {absent: "did not fit", torn: "kept changing"}

    absent, earlier, torn = warnings_after(attempt, spoil, rank)
    assert absent[:2] == ("files_left_out", ["out/absent"]) and absent[2].endswith("'out/absent' did not fit")
    assert earlier[:2] == ("files_inexact", ["out/earlier"]) and "earlier snapshot" in earlier[2]
    assert torn[:2] == ("files_inexact", ["out/torn"]) and torn[2].endswith("'out/torn' kept changing")


def test_file_is_not_restored_with_privileges(tmp_path):
    attempt = Attempt(tmp_path)
    attempt.write("tool", b"x")
    (attempt.out / "tool").chmod(0o6755)
    assert "set-user-ID" in warnings_after(attempt, lambda files: None)[0][2]
    assert stat.S_IMODE((attempt.next_attempt(attempt.end().taken).out / "tool").stat().st_mode) == 0o755


@pytest.mark.parametrize("earlier", [b"one\n", b"ONE\n", None])
def test_file_is_cut_back_only_to_the_content_that_it_had(tmp_path, earlier):
    attempt, path = Attempt(tmp_path), b"declared/out/log"
    attempt.write("log", b"one\ntwo\n")
    with attempt.watcher.capture.of(attempt.places.list()) as files:
        attempt.watcher.capture.link(files)
        listing = files.listing | {path: files.listing[path]._replace(size=4)}
        contents = {path: replace(files, contents={}).entry(path, earlier).content} if earlier else {}
        if earlier == b"one\n":
            assert files.before((), listing, contents).entries[path].size == 4
        else:
            with pytest.raises(ChangedSinceListing) as raised:
                files.before((), listing, contents)
            assert raised.value.paths == (path,)
