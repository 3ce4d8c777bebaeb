"""What snapshots of large files take on the job's own disk, and that they stay correct without a copy."""

from __future__ import annotations

import errno
import os
import time

import pytest

from coordination.queue.tables.snapshots import COMPLETED
from p2p.filestore.freeing import job_room
from p2p.filestore.freeing.cleaner import NoRoom
from p2p.filestore.storing.store import Store
from p2p.snapshots.restore import Restore
from p2p.snapshots.restored import contents_of
from p2p.system import disk_space
from p2p.transfer.sending.scan import scan
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from tests.unit.p2p.snapshots.attempt import Attempt, read
from tests.unit.p2p.worker.snapshots.host import SAVE, Host, copy_tree, roots_of, used_bytes, weights

pytestmark = pytest.mark.system

MODEL = "checkpoint-{}/model.safetensors.bin"


def restored(store, taken, folder):
    attempt = Attempt(folder, store=store)
    attempt.restore(taken)
    return read(attempt.out)


def add_tree(store, folder, data):
    folder.mkdir()
    (folder / "file").write_bytes(data)
    store.add((scanned := scan(folder)).tree, scanned.files, link=False)
    return scanned.tree.root


@pytest.mark.parametrize(("room", "peak"), [(100, 4), (5, 4), (3.2, 3)])
def test_rotating_program_gets_the_disk_and_every_save_is_sent(tmp_path, monkeypatch, room, peak):
    host = Host(tmp_path, monkeypatch, saves=room)
    for number in range(1, 6):
        host.rotate(number)
        taken = host.snapshot()
    assert host.peak < peak + 0.05
    assert restored(host.other, taken, tmp_path / "next") == read(host.attempt.out)


def test_lending_changes_nothing_that_the_program_can_see(tmp_path, monkeypatch):
    host = Host(tmp_path, monkeypatch).has_saved_before()
    host.rotate(1)
    before = (path := host.attempt.out / MODEL.format(1)).stat()
    host.snapshot()
    assert (host.store.used_bytes < SAVE, len(host.store.loans)) == (True, 1)
    assert (path.stat(), path.stat().st_ctime_ns, path.stat().st_atime_ns) == (
        before,
        before.st_ctime_ns,
        before.st_atime_ns,
    )


def test_file_that_is_rewritten_is_never_served_and_is_copied_from_then_on(tmp_path, monkeypatch):
    host = Host(tmp_path, monkeypatch).has_saved_before()
    host.write("last.bin", weights(1))
    first = host.snapshot(is_sent=False)
    host.attempt.write("last.bin", b"torn", "r+b")
    with pytest.raises(FileNotFoundError):
        host.store.read_object(*first.large, 4)
    host.guard()
    assert not any(map(host.store.has, roots_of(first)))
    for number in (2, 3, 4):
        host.write("last.bin", weights(number))
        taken = host.snapshot()
    host.write("last.bin", weights(5, SAVE // 2))
    assert restored(host.store, taken, tmp_path / "next") == {"last.bin": weights(4)}
    assert host.peak < 2.05


def test_write_that_leaves_the_times_alone_is_noticed(tmp_path, monkeypatch):
    host = Host(tmp_path, monkeypatch).has_saved_before()
    host.write("last.bin", weights(1))
    taken, before = host.snapshot(), (path := host.attempt.out / "last.bin").stat()
    assert host.store.read_object(*taken.large, 5 << 20, 3 << 20) == weights(1)[3 << 20 : 8 << 20]
    host.attempt.write("last.bin", b"torn", "r+b")
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    with pytest.raises(FileNotFoundError):
        host.store.read_object(*taken.large, 4, 100)
    host.guard()
    assert host.store.held() == []


def test_job_does_not_depend_on_another_that_has_saved_the_same(tmp_path, monkeypatch):
    host = Host(tmp_path, monkeypatch).has_saved_before()
    host.write("last.bin", weights(1))
    host.snapshot()
    first = host.attempt
    host.run(Attempt(host.folder, 2, host.store))
    host.has_saved_before().write("frozen.bin", weights(1))
    taken = host.snapshot()
    first.write("last.bin", b"torn", "r+b")
    host.guard()
    assert restored(host.store, taken, tmp_path / "next") == {"frozen.bin": weights(1)}


def test_only_node_keeps_real_copies_until_the_program_needs_the_space(tmp_path, monkeypatch):
    host = Host(tmp_path, monkeypatch, saves=4.5, other_nodes=0)
    host.rotate(1)
    host.snapshot()
    assert (len(host.store.loans), host.store.used_bytes >= SAVE) == (0, True)
    for number in range(2, 6):
        host.rotate(number)
        taken = host.snapshot()
    assert restored(host.store, taken, tmp_path / "next") == read(host.attempt.out)


def test_restarted_node_keeps_the_snapshots_whose_files_are_unchanged(tmp_path, monkeypatch):
    host = Host(tmp_path, monkeypatch).has_saved_before()
    host.rotate(1, kept=1)
    first = host.snapshot()
    host.rotate(2, kept=1)
    second = host.snapshot()
    store = Store(host.store.folder)
    store.sweep()
    assert {held.root for held in store.held()} == roots_of(second) != roots_of(first)
    assert restored(store, second, tmp_path / "next") == read(host.attempt.out)
    host.attempt.write(MODEL.format(2), b"torn", "r+b")
    assert Store(host.store.folder).held() == []


def test_no_other_tree_relies_on_a_jobs_file(tmp_path, monkeypatch):
    host = Host(tmp_path, monkeypatch).has_saved_before()
    host.write("last.bin", weights(1))
    host.snapshot()
    root = add_tree(host.other, tmp_path / "upload", weights(1))
    copy_tree(host.other, host.store, root)
    host.write("last.bin", weights(2))
    host.store.sweep()
    assert host.store.verify(root)


def test_outputs_of_a_finished_job_outlast_its_folder(tmp_path, monkeypatch):
    host = Host(tmp_path, monkeypatch).has_saved_before()
    host.rotate(1)
    host.snapshot()
    final = host.attempt.end(COMPLETED)
    assert used_bytes(host.folder) < 1.05 * SAVE
    host.attempt.delete("checkpoint-1")
    assert Store(host.store.folder).verify(final.outputs.root)


@pytest.mark.usefixtures("either_staging")
def test_outputs_that_cannot_be_linked_or_copied_are_lent_until_there_is_room(tmp_path, monkeypatch):
    host = Host(tmp_path, monkeypatch, saves=1.5)
    monkeypatch.setattr(LocalJob, "is_restricted", True)
    host.rotate(1)
    root = host.attempt.end(COMPLETED).outputs.root
    copy_tree(host.store, host.other, root)
    host.total, host.room.lenders, host.room.tenants = 10 * SAVE, (), ()
    host.room.settle_loans()
    host.attempt.write(MODEL.format(1), b"torn", "r+b")
    assert host.store.verify(root)


def retry_on_a_second_host(tmp_path, monkeypatch, room):
    """The second host has a snapshot with two saves, and has not restored it yet."""
    first = Host(tmp_path, monkeypatch)
    for number in (1, 2):
        first.rotate(number)
    taken = first.snapshot()
    (tmp_path / "second").mkdir()
    host = Host(tmp_path / "second", monkeypatch, saves=room)
    for root in roots_of(taken):
        copy_tree(first.store, host.store, root)
    attempt, root = host.attempt, taken.snapshot.whole.root
    attempt.job.spec.snapshots = [{"members": [{"rank": 0, "root": root, "trees": roots_of(taken)}]}]
    contents = contents_of({0: host.store.tree(root)}, 0, host.store)
    return first, host, taken, contents


def test_restore_needs_no_room_for_two_copies(tmp_path, monkeypatch):
    first, host, taken, contents = retry_on_a_second_host(tmp_path, monkeypatch, 3.2)
    attempt, root = host.attempt, taken.snapshot.whole.root
    Restore(attempt.places, host.store, "a.2", host.room).place(attempt.places.declared[0], contents)
    attempt.watcher.start_from(contents)
    host.own.note(roots_of(taken), taken.large)
    host.guard()
    assert read(attempt.out) == read(first.attempt.out)
    assert host.store.verify(root)
    host.rotate(3)
    assert host.peak < 3.05


def fail_at_the_second_model(store, monkeypatch, code=errno.ENOSPC):
    """Returns the list of the models that a restore writes."""
    copy, models = store.copy_object, []

    def copy_or_fail(entry, target):
        copy(entry, target)
        models.extend([target] if entry.size == SAVE else [])
        if len(models) == 2:
            os.truncate(target, SAVE // 2)
            raise OSError(code, os.strerror(code))

    monkeypatch.setattr(store, "copy_object", copy_or_fail)
    return models


def files_in(folder):
    return [path for path in folder.rglob("*") if path.is_file()]


@pytest.mark.parametrize(("room", "lent", "code"), [(100, 0, errno.ENOSPC), (3.2, 1, errno.EDQUOT)])
def test_restore_that_fills_the_disk_frees_what_it_took_and_keeps_the_snapshot(tmp_path, monkeypatch, room, lent, code):
    _, host, taken, contents = retry_on_a_second_host(tmp_path, monkeypatch, room)
    attempt, root = host.attempt, taken.snapshot.whole.root
    models = fail_at_the_second_model(host.store, monkeypatch, code)
    with pytest.raises(OSError, match=os.strerror(code)):
        Restore(attempt.places, host.store, "a.2", host.room).place(attempt.places.declared[0], contents)
    assert files_in(attempt.out) == models[:lent]
    host.guard()
    assert host.store.verify(root)


def test_restore_that_fills_the_disk_frees_hard_links_and_copies_of_an_earlier_attempts_loans(tmp_path, monkeypatch):
    host = Host(tmp_path, monkeypatch).has_saved_before()
    for number in (1, 2):
        host.rotate(number)
        os.link(host.attempt.out / MODEL.format(number), host.attempt.out / f"checkpoint-{number}/best.bin")
    root = host.snapshot().snapshot.whole.root
    assert len(host.store.loans) == 2
    retry, contents = (
        Attempt(tmp_path / "next", store=host.store),
        contents_of({0: host.store.tree(root)}, 0, host.store),
    )
    writer = Restore(retry.places, host.store, "a.2")
    write_all = writer._write_all
    monkeypatch.setattr(writer, "_write_all", lambda paths, *rest: write_all(sorted(paths), *rest))  # link, then fail
    fail_at_the_second_model(host.store, monkeypatch)
    with pytest.raises(OSError, match="No space"):
        writer.place(retry.places.declared[0], contents)
    assert files_in(retry.out) == []
    assert host.store.verify(root)


def test_copies_of_other_jobs_leave_room_for_the_next_save(tmp_path, monkeypatch):
    host = Host(tmp_path, monkeypatch, saves=4.2)
    replica, only = (add_tree(host.store, tmp_path / str(n), weights(n)) for n in (101, 102))
    copy_tree(host.store, host.other, replica)
    host.room.jobs_since = time.time()
    for number in (1, 2, 3):
        host.rotate(number)
        host.snapshot()
    assert (host.store.has(replica), host.store.has(only)) == (False, True)
    with pytest.raises(NoRoom, match="running jobs need"):
        host.cleaner.make_room(SAVE)


def test_tree_that_a_running_job_has_used_is_not_left_to_another_node(tmp_path, monkeypatch):
    host = Host(tmp_path, monkeypatch, saves=3)
    roots = [add_tree(host.store, tmp_path / str(n), weights(n)) for n in (101, 102)]
    for root in roots:
        copy_tree(host.store, host.other, root)
    host.room.jobs_since = time.time()
    host.store.touch(roots[0])
    assert not host.room.make(3 * SAVE, ())
    assert [host.store.has(root) for root in roots] == [True, False]


@pytest.mark.parametrize("component", [None, {"name": "learner"}])
def test_newest_snapshot_makes_room_only_for_the_next_and_never_that_of_a_component(tmp_path, monkeypatch, component):
    host = Host(tmp_path, monkeypatch)
    host.write("last.bin", weights(1))
    host.snapshot()
    host.attempt.job.spec = ClaimedSpec({"output_paths": ["out"], "component": component})
    host.own.trim(is_short=True)
    assert not host.own.lacks_newest
    host.own.trim(coming=SAVE)
    assert host.own.lacks_newest == (component is None)


def test_two_nodes_that_give_up_a_tree_together_do_not_lose_it(tmp_path):
    store, other = Store(tmp_path / "one"), Store(tmp_path / "other")
    copy_tree(store, other, root := add_tree(store, tmp_path / "files", os.urandom(10)))
    store.drop_if(root, lambda: other.keeps(root) and (other.drop_if(root, lambda: store.keeps(root)) or True))
    assert store.has(root) or other.has(root)


def test_copy_that_another_node_has_counted_on_is_no_longer_deleted_as_surplus(tmp_path):
    store, other = Store(tmp_path / "one"), Store(tmp_path / "other")
    copy_tree(store, other, root := add_tree(store, tmp_path / "files", os.urandom(10)))
    surplus = other.find(root)
    assert store.drop_if(root, lambda: other.keeps(root))
    assert not other.drop(root, unused_since=surplus.used_at)


def test_loan_is_no_copy_that_another_node_may_count_on(tmp_path, monkeypatch):
    host = Host(tmp_path, monkeypatch).has_saved_before()
    host.write("last.bin", weights(1))
    root = host.snapshot().snapshot.whole.root
    assert not host.other.drop_if(root, lambda: host.store.keeps(root))


@pytest.mark.parametrize("other_nodes", [0, 1])
def test_first_save_survives_a_crash_in_the_second_before_it_is_sent(tmp_path, monkeypatch, other_nodes):
    host = Host(tmp_path, monkeypatch, saves=3.2, other_nodes=other_nodes)
    host.write("last.bin", weights(1))
    taken = host.snapshot(is_sent=False)
    (host.folder / "data").write_bytes(weights(0, SAVE // 2))  # now a second save would not fit, if it were a new file
    host.guard()
    host.write("last.bin", weights(2, SAVE // 2))
    assert restored(host.store, taken, tmp_path / "next") == {"last.bin": weights(1)}


def test_deleted_save_is_still_sent_if_the_next_one_fits_beside_it(tmp_path, monkeypatch):
    monkeypatch.setattr(job_room, "MARGIN_SHARE", 1)  # as on a large disk that is nearly full
    host = Host(tmp_path, monkeypatch, saves=3.5).has_saved_before()
    host.rotate(1, kept=1)
    taken = host.snapshot(is_sent=False)
    for number in (2, 3):
        host.wait_without_snapshot()
        host.rotate(number, kept=1)
    assert host.store.has(taken.snapshot.whole.root)
    host.write("unforeseen", weights(0, 2 * SAVE))
    assert not host.store.has(taken.snapshot.whole.root)


def test_own_download_does_not_count_as_a_write(tmp_path, monkeypatch):
    host = Host(tmp_path, monkeypatch, saves=1.01)
    tree = host.other.tree(add_tree(host.other, tmp_path / "result", weights(7)))
    host.guard()
    arrival = host.store.receive(tree)
    for number in arrival.missing():
        arrival.written_at = time.time()
        host.guard()
        arrival.write(number, host.other.read_part(arrival.parts[number]))
    arrival.finish()
    host.guard()
    assert host.store.has(tree.root)


def test_crashed_attempt_leaves_no_loan_of_a_file_that_it_still_has(tmp_path, monkeypatch):
    host = Host(tmp_path, monkeypatch).has_saved_before()
    (host.attempt.job.checkpoints_folder / "step-1.bin").write_bytes(weights(1))
    host.snapshot()
    assert len(host.store.loans) == 1
    assert host.attempt.end(is_unsynced=True).interruption
    assert len(host.store.loans) == 0


@pytest.mark.parametrize("attempt", [1, 2])
def test_learned_quota_takes_an_only_snapshot_only_from_a_retry(tmp_path, monkeypatch, attempt):
    host = Host(tmp_path, monkeypatch, other_nodes=0)
    host.attempt.job.attempt = attempt
    host.write("last.bin", weights(1))
    root = host.snapshot().snapshot.whole.root
    host.attempt.delete("last.bin")

    def quota(file, *, learned):
        used = host.total - host.free()
        return disk_space.DiskUsage(2 * SAVE, used, max(2 * SAVE - used, 0), is_learned=True) if learned else None

    monkeypatch.setattr(disk_space, "_quota_of", quota)
    host.write("next.bin", weights(2))
    assert host.store.has(root) == (attempt == 1)
