"""Small objects arrive in packs, and get their own files later."""

from __future__ import annotations

import errno
import math
import os
from collections.abc import Collection
from pathlib import Path

import pytest

from coordination.http.link import Links
from p2p.filestore.backup import restore
from p2p.filestore.backup.archive import BackupArchive, chunk_key
from p2p.filestore.backup.bucket import open_bucket
from p2p.filestore.backup.save import FolderSource, Saver
from p2p.filestore.freeing.cleaner import PACKED_SECONDS
from p2p.filestore.storing import objects, shared_folder
from p2p.filestore.storing import store as store_module
from p2p.filestore.storing.store import Missing, Store
from p2p.filestore.storing.unpack import unpack
from p2p.transfer import packs
from p2p.transfer.content import digest_of
from p2p.transfer.sending.scan import Scanned, scan
from tests.unit.p2p.filestore.test_cleaner import KeptStore
from tests.unit.p2p.transfer.trees import bring, kept, look, written

FILES = {f"{n % 3}/{n}": b"content %d" % n for n in range(20)}
OTHERS = {"0/twin": FILES["1/1"], "empty": b"", "large": bytes(packs.SMALL_BYTES + 1), "run.sh": b"#!"}


@pytest.fixture(autouse=True)
def small_packs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(packs, "LEAST_OBJECTS", 5)
    monkeypatch.setattr(packs, "MOST_OBJECTS", 8)
    monkeypatch.setattr(objects, "SPARE_BYTES", 0)
    monkeypatch.setattr(objects, "SPARE_INODES", 0)


@pytest.fixture(autouse=True)
def flushed(monkeypatch: pytest.MonkeyPatch) -> set[int]:
    """The inodes whose content would survive a power cut. Nothing is really flushed."""
    inodes: set[int] = set()

    def sync_all(paths: Collection[Path | str], near: Path) -> None:
        inodes.update(Path(path).stat().st_ino for path in paths)

    for module in (store_module, objects):
        monkeypatch.setattr(module, "sync_all", sync_all)
    monkeypatch.setattr(shared_folder, "sync_file_system", lambda top: sync_all(files_in(top), top))
    return inodes


@pytest.fixture
def source(tmp_path: Path) -> Scanned:
    written(tmp_path / "source", FILES | OTHERS)
    for path in files_in(tmp_path / "source"):
        path.chmod(0o755 if path.name == "run.sh" else 0o644)
    return scan(tmp_path / "source")


def files_in(folder: Path) -> list[Path]:
    return [path for path in folder.rglob("*") if path.is_file()]


def receive(store: Store, source: Scanned) -> Store:
    """Receive all missing parts in one piece."""
    arrival = store.receive(source.tree)
    parts = [arrival.parts[number] for number in arrival.missing()]
    arrival.write_all(arrival.missing(), b"".join(source.files[part.object].read_bytes() for part in parts))
    arrival.finish()
    return store


def loosen(store: Store) -> None:
    store.loosen(store.content.packs_before(math.inf))


def cut_power(store: Store, flushed: set[int]) -> Store:
    """Zero every file that was not flushed, but keep its size and time. Records are kept, which is the worse case."""
    for path in files_in(store.folder):
        if (status := path.stat()).st_ino not in flushed and path.suffix != ".made":
            overwrite(path, bytes(status.st_size))
    return Store(store.folder)


def overwrite(path: Path, content: bytes) -> None:
    status = path.stat()
    path.chmod(0o644)
    path.write_bytes(content)
    path.chmod(status.st_mode)
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))


def damage(store: Store, content: bytes) -> None:
    (pack,) = (path for path in files_in(store.folder / "packs") if content in path.read_bytes())
    overwrite(pack, pack.read_bytes().replace(content, content.upper()))


def test_small_files_arrive_in_a_few_packs_that_survive_a_power_cut(
    tmp_path: Path, source: Scanned, flushed: set[int]
) -> None:
    store = receive(Store(tmp_path / "store"), source)
    assert (len(files_in(store.folder / "packs")), len(files_in(store.folder / "objects"))) == (3, 1)
    used, store = store.used_bytes, cut_power(store, flushed)
    unpack(store.tree(source.tree.root), tmp_path / "copy", store.copy_object)
    assert look(tmp_path / "copy") == look(tmp_path / "source")
    assert store.sweep() == used == source.tree.size - len(OTHERS["0/twin"])
    assert store.receive(written(tmp_path / "other", FILES | {"new": b"n"}).tree).missing_bytes == 1


def test_arrival_into_packs_resumes_with_the_parts_that_are_intact(tmp_path: Path, source: Scanned) -> None:
    arrival = Store(tmp_path / "store").receive(source.tree)
    bring(arrival, source, [9, 2, 3])
    torn = source.files[arrival.parts[3].object].read_bytes()
    pack = arrival.folder / "pack.0"
    pack.write_bytes(pack.read_bytes().replace(torn, bytes(len(torn))))
    store = Store(tmp_path / "store")
    assert set(range(len(arrival.parts))) - set(store.receive(source.tree).missing()) == {2, 9}
    assert receive(store, source).verify(source.tree.root)


def test_arrival_with_a_file_for_each_object_is_resumed(tmp_path: Path, source: Scanned) -> None:
    """One object is complete, and the other is not."""
    ids = [entry.object for entry in source.tree.entries[:2]]
    begun = {"tree": source.tree.raw, ids[0]: source.files[ids[0]].read_bytes(), ids[1]: b"con"}
    written(tmp_path / "store/incoming" / source.tree.root, begun)
    store = Store(tmp_path / "store")
    assert store.receive(source.tree).missing()[0] == 1
    assert receive(store, source).verify(source.tree.root)
    for path in files_in(store.folder / "objects"):
        assert digest_of(path.read_bytes()).hex() == path.parent.name + path.name


def test_local_files_complete_an_arrival_into_packs(tmp_path: Path, source: Scanned) -> None:
    store = Store(tmp_path / "store")
    bring(store.receive(source.tree), source, [1, 4])
    store.add(source.tree, source.files, link=False)
    assert Store(store.folder).verify(source.tree.root)


def test_keeper_loosens_old_packs_durably_unless_the_disk_is_nearly_full(
    tmp_path: Path, source: Scanned, flushed: set[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    node = KeptStore(tmp_path)
    before = list(receive(node.store, source).objects())
    node.cleaner.loosen()
    node.later = PACKED_SECONDS
    with monkeypatch.context() as patch:
        patch.setattr(objects, "SPARE_BYTES", math.inf)
        node.cleaner.loosen()
    assert len(files_in(node.store.folder / "packs")) == 3
    node.cleaner.loosen()
    assert not files_in(node.store.folder / "packs")
    store = cut_power(node.store, flushed)
    assert store.verify(source.tree.root) and list(store.objects()) == before


def test_pack_stays_whole_if_the_disk_fills_while_it_is_loosened(
    tmp_path: Path, source: Scanned, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    store = receive(Store(tmp_path / "store"), source)
    monkeypatch.setattr(objects, "sync_all", full)
    with pytest.raises(OSError, match="No space"):
        loosen(store)
    assert store.verify(source.tree.root) and len(files_in(store.folder / "packs")) == 3


def test_sweep_frees_deleted_objects_and_keeps_the_others_of_their_pack(tmp_path: Path, source: Scanned) -> None:
    store = receive(Store(tmp_path / "store"), source)
    other = kept(store, tmp_path / "other", {"f": FILES["0/3"]})
    store.drop(source.tree.root)
    assert store.sweep() == len(FILES["0/3"])
    assert not files_in(store.folder / "packs")
    assert Store(store.folder).verify(other)


@pytest.mark.parametrize("finder", ["verify", "loosen", "copy", "scrub"])
def test_damaged_object_in_a_pack_is_the_only_one_to_be_fetched_again(
    tmp_path: Path, source: Scanned, finder: str
) -> None:
    node = KeptStore(tmp_path)
    store, root = receive(node.store, source), source.tree.root
    damage(store, FILES["0/18"])
    if finder == "copy":
        with pytest.raises(Missing, match="damaged"):
            unpack(source.tree, tmp_path / "copy", store.copy_object)
    else:
        finders = {"verify": lambda: store.verify(root), "loosen": lambda: loosen(store)}
        finders.get(finder, lambda: node.cleaner.read_on(1e7))()
    assert store.lost == {root}
    store = Store(store.folder)  # the damaged object does not come back
    assert store.receive(source.tree).missing_bytes == len(FILES["0/18"])
    assert receive(store, source).verify(root)


def test_tree_is_no_copy_once_a_pack_of_it_is_truncated(tmp_path: Path, source: Scanned) -> None:
    pack = files_in(receive(Store(tmp_path / "store"), source).folder / "packs")[0]
    overwrite(pack, pack.read_bytes()[:-1])
    store = Store(tmp_path / "store")
    assert not store.has(source.tree.root) and store.lost == {source.tree.root}
    assert 0 < len(store.receive(source.tree).missing()) <= packs.MOST_OBJECTS
    assert receive(store, source).verify(source.tree.root)


def test_copies_in_a_shared_folder_become_the_files_of_their_objects(tmp_path: Path, source: Scanned) -> None:
    node = KeptStore(tmp_path)
    store = receive(node.store, source)
    umask = os.umask(0o077)
    try:
        folder = store.shared_folder(source.tree)
    finally:
        os.umask(umask)
    assert look(folder) == look(tmp_path / "source")
    assert len(files_in(store.folder / "packs")) == 3, "the job does not wait for that"
    inodes = {path: path.stat().st_ino for path in files_in(folder)}
    node.cleaner.loosen()
    assert not files_in(store.folder / "packs")
    assert Store(store.folder).shared_folder(source.tree) == folder
    assert {path: path.stat().st_ino for path in files_in(folder)} == inodes
    for entry in source.tree.entries:
        assert not entry.size or store.object_path(entry.object).samefile(folder / os.fsdecode(entry.path))


def test_two_shared_folders_store_a_packed_object_once(tmp_path: Path, source: Scanned) -> None:
    store = receive(Store(tmp_path / "store"), source)
    other = store.tree(kept(store, tmp_path / "other", {"f": FILES["0/3"]}))
    assert (store.shared_folder(source.tree) / "0/3").samefile(store.shared_folder(other) / "f")


@pytest.mark.parametrize("is_flushed", [False, True])
def test_copies_that_a_power_cut_has_damaged_reach_no_job(
    tmp_path: Path, source: Scanned, flushed: set[int], is_flushed: bool
) -> None:
    store = receive(Store(tmp_path / "store"), source)
    store.shared_folder(source.tree)
    if is_flushed:
        store.flush_folders()
    assert look(cut_power(store, flushed).shared_folder(source.tree)) == look(tmp_path / "source")


def test_changed_copy_does_not_become_an_object(tmp_path: Path, source: Scanned) -> None:
    store = receive(Store(tmp_path / "store"), source)
    (store.shared_folder(source.tree) / "0/3").write_bytes(b"changed by a job")
    assert look(store.shared_folder(source.tree)) == look(tmp_path / "source")
    assert store.verify(source.tree.root)


def test_identical_files_beyond_the_link_limit_are_copied(
    tmp_path: Path, source: Scanned, monkeypatch: pytest.MonkeyPatch
) -> None:
    def no_link(*_: object) -> None:
        raise OSError(errno.EMLINK, "Too many links")

    store = receive(Store(tmp_path / "store"), source)
    monkeypatch.setattr(os, "link", no_link)
    assert look(store.shared_folder(source.tree)) == look(tmp_path / "source")
    loosen(store)
    assert store.verify(source.tree.root)


def test_intact_files_of_an_incomplete_backup_are_salvaged_from_their_packs(tmp_path: Path, source: Scanned) -> None:
    archive, salvaged = BackupArchive(open_bucket(str(tmp_path / "backup"))), tmp_path / "salvaged"
    Saver(archive, Links()).save(FolderSource(source), source.tree.root)
    archive.bucket.delete([chunk_key(digest_of(FILES["0/3"]))])
    problem = restore._restore_tree(archive, Store(tmp_path / "store"), source.tree.root, salvaged, lambda size: None)
    assert "needed for 0/3" in problem
    assert all((salvaged / name).read_bytes() == content for name, content in FILES.items() if name != "0/3")
