"""A node's tree store: concurrent and resumed transfers, corruption and deletion."""

from __future__ import annotations

import os
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from p2p.filestore.storing import drafts
from p2p.filestore.storing.store import BadPart, Missing, Store
from p2p.transfer.sending.scan import scan
from tests.unit.p2p.transfer.trees import LARGE, bring, kept, written


def flip(path: Path) -> None:
    """Flip a bit in the middle of a file and keep its size and mtime, as a faulty disk would."""
    status = path.stat()
    path.chmod(0o644)
    with path.open("r+b") as file:
        file.seek(status.st_size // 2)
        byte = file.read(1)
        file.seek(status.st_size // 2)
        file.write(bytes([byte[0] ^ 1]))
    path.chmod(status.st_mode & 0o777)
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))


def test_incoming_tree_is_resumed_after_a_restart(tmp_path: Path) -> None:
    source = written(tmp_path / "source", {"large": LARGE, "small": b"small", "empty": b""})
    arrival = Store(tmp_path / "store").receive(source.tree)
    assert arrival.missing_bytes == len(LARGE) + 5
    last = len(arrival.parts) - 1
    bring(arrival, source, [0, last])
    half = arrival.path_of(arrival.parts[1].object)  # part 1 was partly written
    with half.open("r+b") as file:
        file.seek(arrival.parts[1].offset)
        file.write(b"half of it")

    store = Store(tmp_path / "store")
    assert not store.has(source.tree.root)
    again = store.receive(source.tree)
    assert again.missing() == list(range(1, last))
    bring(again, source)
    again.finish()
    assert again.missing_bytes == 0
    assert store.verify(source.tree.root)
    assert Store(tmp_path / "store").verify(source.tree.root)
    assert not list((tmp_path / "store/incoming").iterdir())


def test_corrupt_part_is_rejected_and_stays_missing(tmp_path: Path) -> None:
    source = written(tmp_path / "source", {"f": b"right"})
    arrival = Store(tmp_path / "store").receive(source.tree)
    for wrong in (b"wrong", b"righ", b"right!"):
        with pytest.raises(BadPart):
            arrival.write(0, wrong)
    assert arrival.missing() == [0]
    with pytest.raises(Missing):
        arrival.finish()


def test_several_callers_can_receive_one_tree_concurrently(tmp_path: Path) -> None:
    source = written(tmp_path / "source", {f"{number}": b"%d" % number * 50 for number in range(60)})
    store, callers = Store(tmp_path / "store"), 6
    together = threading.Barrier(callers)

    def caller(_: int) -> None:
        together.wait()
        arrival = store.receive(source.tree)
        numbers = arrival.missing()
        together.wait()
        bring(arrival, source, numbers)  # the others write the same parts
        arrival.finish()
        assert store.has(source.tree.root)

    for _ in range(5):
        with ThreadPoolExecutor(callers) as pool:
            list(pool.map(caller, range(callers)))
        assert store.verify(source.tree.root)
        store.drop(source.tree.root)
        assert store.sweep() == 0


@pytest.mark.parametrize(("link", "step"), [(False, "hash_file"), (True, "hash_file"), (True, "_link")])
def test_concurrent_adds_of_the_same_file_do_not_interfere(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, link: bool, step: str
) -> None:
    """Two jobs on a node save the same weights, and one finishes just before this `step` of the other."""
    first, second = (written(tmp_path / name, {"weights": LARGE, "step": b"1"}) for name in ("a", "b"))
    store, original = Store(tmp_path / "store"), getattr(drafts, step)

    def overtaken(*arguments: object) -> object:
        monkeypatch.setattr(drafts, step, original)
        store.add(second.tree, second.files, link=link)
        return original(*arguments)

    monkeypatch.setattr(drafts, step, overtaken)
    store.add(first.tree, first.files, link=link)
    assert store.verify(first.tree.root)
    assert store.used_bytes == first.tree.size
    assert not list(store.downloads.iterdir())


def test_files_of_another_tree_are_not_fetched_again(tmp_path: Path) -> None:
    store = Store(tmp_path / "store")
    kept(store, tmp_path / "one", {"large": LARGE, "a": b"a"})
    second = written(tmp_path / "two", {"moved/large": LARGE, "b": b"b"})
    assert store.receive(second.tree).missing_bytes == 1


@pytest.mark.parametrize("shared", [False, True], ids=["in one tree", "in two trees"])
def test_flipped_byte_is_detected_and_only_that_file_is_refetched(tmp_path: Path, shared: bool) -> None:
    store = Store(tmp_path / "store")
    files = {"large": LARGE, "bad": b"soon damaged", "good": b"good"}
    root = kept(store, tmp_path / "one", files)
    other = kept(store, tmp_path / "two", {"bad" if shared else "other": files["bad"] if shared else b"other"})
    source = scan(tmp_path / "one")
    bad = next(entry.object for entry in source.tree.entries if entry.path == b"bad")
    folder = store.shared_folder(source.tree)
    flip(store.object_path(bad))

    assert store.verify(root) is False
    assert not store.has(root)
    assert store.has(other) is not shared  # no stored tree refers to a lost object
    assert store.lost == ({root, other} if shared else {root})
    store.sweep()  # keeps its intact objects
    arrival = store.receive(source.tree)
    assert arrival.missing_objects() == [bad]
    bring(arrival, source)
    arrival.finish()
    assert store.verify(root)
    assert store.shared_folder(source.tree) == folder
    assert (folder / "bad").read_bytes() == b"soon damaged"


def test_damaged_tree_is_restored_when_another_tree_brings_its_object(tmp_path: Path) -> None:
    store = Store(tmp_path / "store")
    only = kept(store, tmp_path / "one", {"weights": LARGE, "notes": b"nowhere else"})
    shared = next(entry.object for entry in store.tree(only).entries if entry.path == b"weights")
    flip(store.object_path(shared))
    assert not store.verify(only)
    assert not store.restore()

    other = kept(store, tmp_path / "two", {"moved": LARGE})
    assert store.restore()
    store.sweep()
    assert store.verify(only) and store.verify(other) and not store.lost
    assert store.object_path(shared).stat().st_nlink == 1
    assert not store.restore()


def test_object_lost_during_a_transfer_becomes_missing_for_that_transfer(tmp_path: Path) -> None:
    store = Store(tmp_path / "store")
    kept(store, tmp_path / "one", {"f": b"shared"})
    second = written(tmp_path / "two", {"f": b"shared", "g": b"new"})
    arrival = store.receive(second.tree)
    bring(arrival, second)
    store.lose([next(entry.object for entry in second.tree.entries if entry.path == b"f")])
    with pytest.raises(Missing):
        arrival.finish()
    assert arrival.missing_bytes == 6
    bring(arrival, second)
    arrival.finish()
    assert store.verify(second.tree.root)


def test_corrupt_file_list_is_detected_even_if_it_parses(tmp_path: Path) -> None:
    store = Store(tmp_path / "store")
    root = kept(store, tmp_path / "one", {"name": b"x"})
    (listing,) = (tmp_path / "store/trees").iterdir()
    listing.write_bytes(listing.read_bytes().replace(b"name", b"nama"))
    with pytest.raises(Missing, match="damaged"):
        store.tree(root)
    assert not store.has(root)
    assert store.lost == {root}


def test_local_files_are_linked_and_not_copied(tmp_path: Path) -> None:
    source = written(tmp_path / "source", {"weights": LARGE, "same": LARGE, "run.sh": b"#!"})
    (tmp_path / "source/run.sh").chmod(0o755)
    source = scan(tmp_path / "source")
    store = Store(tmp_path / "store")
    store.add(source.tree, source.files, link=True)
    weights = store.object_path(source.tree.entries[-1].object)
    assert any(weights.samefile(tmp_path / "source" / name) for name in ("weights", "same"))
    assert weights.stat().st_mode & 0o777 == 0o444
    assert store.verify(source.tree.root)


@pytest.mark.parametrize("link", [False, True], ids=["copied", "linked"])
def test_file_that_changed_after_hashing_is_rejected(tmp_path: Path, link: bool) -> None:
    source = written(tmp_path / "source", {"f": b"as hashed"})
    store = Store(tmp_path / "store")
    (tmp_path / "source/f").write_bytes(b"as edited")  # same length
    with pytest.raises(BadPart, match="changed"):
        store.add(source.tree, source.files, link=link)
    assert not store.has(source.tree.root)
    assert store.receive(source.tree).missing() == [0]


def test_received_data_is_never_written_into_a_hard_linked_file(tmp_path: Path) -> None:
    """A node crashed while linking an output. The job's file has since changed, and another node now sends the tree."""
    source = written(tmp_path / "source", {"f": b"as it was"})
    store = Store(tmp_path / "store")
    arrival = store.receive(source.tree)
    arrival.path_of(arrival.parts[0].object).hardlink_to(tmp_path / "source/f")
    (tmp_path / "source/f").write_bytes(b"as it is now")
    arrival = Store(tmp_path / "store").receive(source.tree)
    arrival.write(0, b"as it was")
    assert (tmp_path / "source/f").read_bytes() == b"as it is now"


def test_sweep_deletes_unreferenced_objects_and_keeps_shared_ones(tmp_path: Path) -> None:
    store = Store(tmp_path / "store")
    first = kept(store, tmp_path / "one", {"shared": b"shared", "own": b"own"})
    second = kept(store, tmp_path / "two", {"shared": b"shared"})
    folder = store.shared_folder(store.tree(first))
    waiting = written(tmp_path / "three", {"waits": b"waits", "late": b"late"})
    arrival = store.receive(waiting.tree)
    bring(arrival, waiting, [0])
    with store.using(first):
        assert not store.drop(first)
    assert store.drop(first)
    assert store.sweep() == len(b"shared") == store.used_bytes
    assert not folder.exists()
    assert store.verify(second)
    assert len(arrival.missing()) == 1
    assert len(Store(tmp_path / "store").receive(waiting.tree).missing()) == 1


def test_abandoned_transfer_is_eventually_deleted(tmp_path: Path) -> None:
    waiting = written(tmp_path / "source", {"a": b"a", "b": b"b"})
    store = Store(tmp_path / "store")
    bring(store.receive(waiting.tree), waiting, [0])
    store.sweep()
    assert list((tmp_path / "store/incoming").iterdir())
    restarted = Store(tmp_path / "store")  # has not resumed the transfer
    restarted.sweep()
    assert list((tmp_path / "store/incoming").iterdir())
    restarted.sweep(abandoned_seconds=-60)
    assert not list((tmp_path / "store/incoming").iterdir())


def test_trees_can_be_added_during_a_sweep(tmp_path: Path) -> None:
    """Each new tree shares a file with one that is being deleted."""
    store = Store(tmp_path / "store")
    sources = [written(tmp_path / f"{n}", {"shared": b"shared", "own": b"%d" % n}) for n in range(40)]
    done = threading.Event()

    def sweep() -> None:
        while not done.is_set():
            store.sweep()

    sweeper = threading.Thread(target=sweep)
    sweeper.start()
    try:
        for source in sources:
            store.add(source.tree, source.files, link=False)
            assert store.verify(source.tree.root)
            store.drop(source.tree.root)
    finally:
        done.set()
        sweeper.join()
    assert store.sweep() == 0


def test_adding_fails_with_an_error_if_objects_keep_getting_lost(tmp_path, monkeypatch):
    (tmp_path / "folder").mkdir()
    (tmp_path / "folder/file").write_text("content")
    store, scanned = Store(tmp_path / "store"), scan(tmp_path / "folder")
    monkeypatch.setattr(store, "_publish", lambda *arguments, **options: False)
    with pytest.raises(OSError, match="keeps losing"):
        store.add(scanned.tree, scanned.files, link=False)
    assert not store.has(scanned.tree.root)
