"""Trees whose contents are at hand are added together, durably, and independently of each other's failures."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from p2p.filestore.storing import flush
from p2p.filestore.storing import store as store_module
from p2p.filestore.storing.loans import Loan
from p2p.filestore.storing.store import BadPart, Missing, Store
from tests.unit.p2p.transfer.trees import in_memory

EXT4 = 0xEF53
FUSE = 0x65735546
PLAN_9 = 0x01021997
SMB = 0xFE534D42


@pytest.fixture
def store(tmp_path):
    return Store(tmp_path.resolve() / "store")


def on_flush(monkeypatch, function):
    monkeypatch.setattr(os, "fsync", lambda handle: function(Path(f"/proc/self/fd/{handle}").readlink()))


def test_files_are_flushed_before_they_are_named_and_objects_before_their_trees(store, monkeypatch):
    flushed_files = set()
    flushed_names = set()
    flushes = []
    replace = os.replace

    def note_flush(path):
        flushes.append(path)
        flushed_files.add(path.stat().st_ino)
        flushed_names.update(path.glob("*"))
        assert not any(store.has(tree.root) for tree, _ in trees)

    def checked_replace(source, target):
        assert Path(source).stat().st_ino in flushed_files
        if Path(target).parent.name == "trees":
            assert len(list(store.objects())) == 4
            assert set(store.folder.glob("objects/**/*")) <= flushed_names
        replace(source, target)

    trees = [in_memory(b"shared", b"%d" % number) for number in range(3)]
    on_flush(monkeypatch, note_flush)
    monkeypatch.setattr(os, "replace", checked_replace)
    store.add_whole(trees)
    assert set(store.folder.glob("trees/*")) <= flushed_names
    assert len(flushes) == len(set(flushes))
    assert all(Store(store.folder).verify(tree.root) for tree, _ in trees)


def test_object_that_another_caller_has_just_named_is_flushed_before_a_tree_relies_on_it(store, monkeypatch):
    first = in_memory(b"shared")
    flushes = []

    def overtake(path):
        if path.parent.name == "objects":
            on_flush(monkeypatch, flushes.append)
            store.add_whole([in_memory(b"shared", b"")])
            assert {path, path.parent} <= set(flushes)

    on_flush(monkeypatch, overtake)
    store.add_whole([first])
    assert flushes


@pytest.mark.parametrize("error", [BadPart, Missing, OSError])
def test_failure_of_one_tree_does_not_affect_the_others(store, monkeypatch, error):
    def fail(path):
        if path.is_file() and path.read_bytes() == b"bad":
            raise OSError(errno.EIO, "Input/output error")

    bad, contents = in_memory(b"shared", b"bad")
    id = bad.entries[1].object
    if error is BadPart:
        contents[id] = b"BAD"
    elif error is Missing:
        del contents[id]
    before, after = in_memory(b"before"), in_memory(b"shared")
    on_flush(monkeypatch, fail)
    with pytest.raises(error):
        store.add_whole([before, (bad, contents), after])
    assert store.roots() == [before[0].root, after[0].root]
    assert all(map(store.verify, store.roots()))
    assert not list(store.downloads.iterdir())


@pytest.mark.parametrize("event", ["sweep", "loss"])
def test_tree_is_whole_although_an_object_that_it_found_is_deleted_meanwhile(store, monkeypatch, event):
    def interfere(path):
        on_flush(monkeypatch, id)
        store.drop(old[0].root)
        if event == "loss":
            store.lose(list(old[1]))
        store.sweep()

    old, new = in_memory(b"shared"), in_memory(b"shared", b"new")
    store.add_whole([old])
    on_flush(monkeypatch, interfere)
    store.add_whole([new])
    assert store.verify(new[0].root)


def test_empty_file_in_the_place_of_an_object_is_replaced(store):
    tree, contents = in_memory(b"content")
    path = store.object_path(tree.entries[0].object)
    path.parent.mkdir()
    path.touch()
    store.add_whole([(tree, contents)])
    assert store.verify(tree.root)


def test_adding_a_tree_completes_its_download(store):
    tree, contents = in_memory(b"received", b"missing")
    arrival = store.receive(tree)
    arrival.write(0, b"received")
    store.add_whole([(tree, contents)])
    assert not arrival.missing() and not store.arrivals()
    assert store.used_bytes == tree.size


@pytest.mark.parametrize(("unwritten_bytes", "file_system"), [(1 << 30, EXT4), (0, FUSE), (0, PLAN_9), (0, SMB)])
def test_files_are_flushed_one_by_one_beside_a_large_write_and_on_network_volumes(
    store, monkeypatch, unwritten_bytes, file_system
):
    flushes = []
    on_flush(monkeypatch, flushes.append)
    monkeypatch.setattr(flush, "unwritten_bytes", lambda: unwritten_bytes)
    monkeypatch.setattr(flush.syscalls, "file_system_type", lambda handle: file_system)
    store.add_whole([in_memory(b"%d" % number) for number in range(20)])
    assert sum(path.parent == store.downloads for path in flushes) == 40


def test_files_are_flushed_one_by_one_on_a_kernel_whose_syncfs_hides_errors(store, monkeypatch):
    flushes = []
    on_flush(monkeypatch, flushes.append)
    monkeypatch.setattr(flush, "unwritten_bytes", lambda: 0)
    monkeypatch.setattr("platform.release", lambda: "5.4.0-216-generic")
    store.add_whole([in_memory(b"%d" % number) for number in range(20)])
    assert sum(path.parent == store.downloads for path in flushes) == 40


def test_second_upload_finds_the_arrival_until_the_tree_is_durable(store, monkeypatch):
    tree, _ = in_memory(b"content")
    arrival = store.receive(tree)
    arrival.write(0, b"content")
    found = set()
    on_flush(monkeypatch, lambda path: found.add(store.arriving(tree.root)))
    arrival.finish()
    assert found == {arrival}
    assert store.has(tree.root) and store.arriving(tree.root) is None


def test_tree_whose_name_could_not_be_flushed_is_not_reported_but_stays_whole(store, monkeypatch):
    def fail(path):
        if path.name == "trees":
            raise OSError(errno.EIO, "Input/output error")

    tree, contents = in_memory(b"content")
    on_flush(monkeypatch, fail)
    with pytest.raises(OSError, match="Input/output"):
        store.add_whole([(tree, contents)])
    assert store.roots() == []
    on_flush(monkeypatch, id)
    store.sweep()
    store.add_whole([(tree, {})])
    assert store.roots() == [tree.root] and store.verify(tree.root)


def test_objects_of_a_failed_addition_are_garbage(store, monkeypatch):
    def fail(path):
        if path.parent.name == "objects":
            raise OSError(errno.ENOSPC, "No space left on device")

    store.sweep()
    on_flush(monkeypatch, fail)
    with pytest.raises(OSError, match="No space"):
        store.add_whole([in_memory(b"content")])
    assert store.used_bytes and store.has_garbage
    assert store.sweep() == 0 and not store.has_garbage


def test_tree_keeps_its_loan_although_another_caller_fails_to_add_it(store, tmp_path, monkeypatch):
    def fail_to_add(path):
        on_flush(monkeypatch, id)
        with pytest.raises(Missing):
            store.add_whole([(tree, {})])

    tree, contents = in_memory(b"weights", b"step")
    lent = tree.entries[0]
    monkeypatch.setattr(store_module, "LARGE_BYTES", lent.size)
    save = tmp_path / "weights"
    save.write_bytes(contents.pop(lent.object))
    status = save.stat()
    with save.open("rb") as file:
        store.loans.add(Loan(lent, bytes(save), status.st_ino, status.st_mtime_ns, "a.1", file.fileno()), "staging")
    on_flush(monkeypatch, fail_to_add)
    store.add_whole([(tree, contents)])
    store.loans.release(["staging"])
    assert store.verify(tree.root) and not store.keeps(tree.root)
    store.drop(tree.root)
