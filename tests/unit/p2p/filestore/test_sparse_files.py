"""A sparse file takes as much space as its data: in the store, in its copies, and in a backup."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from coordination.http.link import Links
from p2p.features.components.delivery import file_updates
from p2p.features.components.delivery.editions import EditionFile, FilePiece, VersionContent
from p2p.filestore.backup.archive import BackupArchive
from p2p.filestore.backup.bucket import open_bucket
from p2p.filestore.backup.save import FolderSource, Saver
from p2p.filestore.fetching import local_parts
from p2p.filestore.freeing.cleaner import NoRoom
from p2p.filestore.storing.loans import Loan
from p2p.filestore.storing.store import IncomingTree, Store
from p2p.filestore.storing.unpack import unpack
from p2p.transfer import incoming
from p2p.transfer.content import CHUNK_BYTES, digest_of
from p2p.transfer.holes import zero_digest
from p2p.transfer.sending.scan import Scanned, scan
from p2p.transfer.tree import tree_of
from tests.support.sparse_files import PAGE_BYTES, contents, disk_bytes, sparse_folder, write_pages

MAP_BYTES = 2_000_000_000  # a fault must not fill the disk
LITTLE_BYTES = 400_000


@pytest.fixture
def source(tmp_path: Path) -> Scanned:
    return scan(sparse_folder(tmp_path / "source", map_bytes=MAP_BYTES))


def write_missing(arrival: IncomingTree, source: Scanned) -> None:
    for number in arrival.missing():
        part = arrival.parts[number]
        arrival.write(number, part.read_from(source.files[part.object]))


@pytest.mark.parametrize("way", ["linked", "copied", "received"])
def test_store_and_its_copies_keep_holes(tmp_path: Path, source: Scanned, way: str) -> None:
    store = Store(tmp_path / "store")
    if way == "received":
        arrival = store.receive(source.tree)
        assert len(arrival.missing()) == 6 + 4 + 1
        write_missing(arrival, source)
        arrival.finish()
    else:
        store.add(source.tree, source.files, link=way == "linked")
    assert store.verify(source.tree.root)
    unpack(source.tree, tmp_path / "copy", store.copy_object)
    assert contents(tmp_path / "copy") == contents(tmp_path / "source")
    assert max(disk_bytes(tmp_path / "copy"), disk_bytes(store.folder), store.used_bytes) < LITTLE_BYTES

    restarted = Store(store.folder)
    restarted.measure()
    held = restarted.find(source.tree.root)
    assert (held.size, held.data_bytes, restarted.used_bytes) == (source.tree.size, store.used_bytes, store.used_bytes)
    assert restarted.drop(held.root) and restarted.sweep() == 0
    assert not list((store.folder / "sparse").iterdir())


def test_resumed_arrival_overwrites_garbage_in_the_place_of_zeros(tmp_path: Path, source: Scanned) -> None:
    arrival = Store(tmp_path / "store").receive(source.tree)
    write_missing(arrival, source)
    entry = next(entry for entry in source.tree.entries if entry.path == b"map")
    with arrival.path_of(entry.object).open("r+b") as file:
        for offset in (CHUNK_BYTES // 2, 20 * CHUNK_BYTES):  # in a chunk with data, and in one of zeros
            os.pwrite(file.fileno(), b"garbage", offset)
    store = Store(tmp_path / "store")
    resumed = store.receive(source.tree)
    assert len(resumed.missing()) == 1
    write_missing(resumed, source)
    resumed.finish()
    assert store.verify(source.tree.root)


def test_room_is_made_for_the_announced_data(tmp_path: Path, source: Scanned) -> None:
    store, asked = Store(tmp_path / "store"), []
    arrival = store.receive(source.tree)
    arrival.data_bytes = 1_000_000
    local_parts.admit(store, arrival, asked.append)
    write_missing(arrival, source)
    assert asked == [1_000_000]


def test_understated_data_cannot_fill_the_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def make_room(size: int) -> None:
        asked.append(size)
        if disk_bytes(arrival.folder) + size > 2.5 * CHUNK_BYTES:
            raise NoRoom("full")

    monkeypatch.setattr(incoming, "STEP_BYTES", CHUNK_BYTES)
    (tmp_path / "dense").write_bytes(b"x" * 4 * CHUNK_BYTES)
    dense, store, asked = scan(tmp_path / "dense"), Store(tmp_path / "store"), []
    arrival = store.receive(dense.tree)
    arrival.data_bytes = 0
    local_parts.admit(store, arrival, make_room)
    assert asked == [dense.tree.size // incoming.MOST_SPARSENESS]
    with pytest.raises(NoRoom):
        write_missing(arrival, dense)
    assert len(arrival.missing()) == 2


def test_backup_has_one_chunk_of_zeros_and_restores_holes(tmp_path: Path, source: Scanned) -> None:
    archive = BackupArchive(open_bucket(str(tmp_path / "backup")))
    saver = Saver(archive, Links())
    saver.save(FolderSource(source), source.tree.root)
    assert saver.uploaded_bytes < 13 * CHUNK_BYTES and disk_bytes(tmp_path / "backup") < LITTLE_BYTES
    assert archive.chunk(zero_digest(CHUNK_BYTES)) == bytes(CHUNK_BYTES)
    store = Store(tmp_path / "store")
    arrival = store.receive(archive.tree(source.tree.root))
    assert archive.fill(arrival) == []
    arrival.finish()
    assert store.verify(source.tree.root) and store.used_bytes < LITTLE_BYTES


@pytest.mark.parametrize("start", [0, 5])
def test_delivered_file_of_several_pieces_keeps_holes(tmp_path: Path, start: int) -> None:
    write_pages(tmp_path / "first", CHUNK_BYTES, [PAGE_BYTES])
    chunks = [(tmp_path / "first").read_bytes(), bytes(CHUNK_BYTES)]
    first, zeros = (FilePiece(CHUNK_BYTES, digest_of(chunk)) for chunk in chunks)
    store = Store(tmp_path / "store")
    store.add(
        tree_of([first.entry(b"0"), zeros.entry(b"1")]), {first.object: chunks[0], zeros.object: chunks[1]}, link=False
    )
    VersionContent(EditionFile((first, zeros, first, zeros), 0o100644, 0), store).write(
        tmp_path / "delivered", 0, start
    )
    assert (tmp_path / "delivered").read_bytes() == b"".join(chunks * 2)[start:]
    assert max(disk_bytes(tmp_path / "delivered"), store.used_bytes) < LITTLE_BYTES


def test_appended_delivery_keeps_holes(tmp_path: Path) -> None:
    write_pages(tmp_path / "staged", 3 * CHUNK_BYTES, [PAGE_BYTES, CHUNK_BYTES])
    (tmp_path / "delivered").write_bytes(b"start")
    with (tmp_path / "staged").open("rb") as staged, (tmp_path / "delivered").open("ab") as file:
        file_updates._append_with_holes(staged.fileno(), file, 3 * CHUNK_BYTES)
    assert (tmp_path / "delivered").read_bytes() == b"start" + (tmp_path / "staged").read_bytes()
    assert disk_bytes(tmp_path / "delivered") < LITTLE_BYTES


def test_lent_file_is_read_between_its_holes(tmp_path: Path, source: Scanned) -> None:
    entry, store = source.tree.entries[0], Store(tmp_path / "store")
    tree, path = tree_of([entry]), source.files[entry.object]
    with path.open("rb") as file:
        status = os.fstat(file.fileno())
        store.loans.add(Loan(entry, bytes(path), status.st_ino, status.st_mtime_ns, "job", file.fileno()), tree.root)
        store.add(tree, {}, link=False)
        spans = store.content.data_ranges(entry.object, 0, entry.size)
        found = store.content.read((entry.object, start, end - start) for start, end in spans)
        assert found == [os.pread(file.fileno(), end - start, start) for start, end in spans]
    assert store.find(tree.root).data_bytes == sum(map(len, found)) == 12 * PAGE_BYTES
    store.own(entry)
    assert store.verify(tree.root) and 0 < store.used_bytes < LITTLE_BYTES
