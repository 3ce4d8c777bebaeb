"""Saving and pruning a backup when its store or its source misbehaves."""

from __future__ import annotations

import errno
from pathlib import Path

import pytest
from fsspec.implementations.local import LocalFileSystem

from p2p.backup.prune import prune
from p2p.backup.save import STATE, TREE_LIST, FolderSource, Saver
from p2p.files.archive import CHUNKS, MANIFESTS, TREES, Archive, Manifest, chunk_key, tree_key
from p2p.files.bucket import BucketError, open_bucket
from p2p.files.content import digest_of
from p2p.files.download import Unavailable
from p2p.files.link import Links
from p2p.files.scan import Scanned, scan

MODEL = chunk_key(digest_of(b"model"))


def folder_with(folder: Path, files: dict[str, str]) -> Scanned:
    folder.mkdir()
    for name, text in files.items():
        (folder / name).write_text(text)
    return scan(folder)


def save(archive: Archive, files: Scanned) -> str:
    Saver(archive, Links()).save(FolderSource(files), files.tree.root)
    return files.tree.root


@pytest.fixture
def archive(tmp_path: Path) -> Archive:
    """Two backups that name one output, behind an fsspec driver that lists folder by folder, as SFTP does."""
    archive = Archive(open_bucket(f"local://{tmp_path}/backup"))
    archive.claim("c")
    output = save(archive, folder_with(tmp_path / "output", {"model": "model"}))
    for number in (1, 2):
        queue = folder_with(tmp_path / f"queue{number}", {STATE: str(number), TREE_LIST: f"{output} outputs\n"})
        archive.publish(Manifest("c", number, number, save(archive, queue), []))
    return archive


@pytest.mark.parametrize("folder", [MANIFESTS, TREES, MODEL.rpartition("/")[0]])
def test_failed_listing_is_an_error_and_deletes_nothing(
    archive: Archive, monkeypatch: pytest.MonkeyPatch, folder: str
) -> None:
    old, ls = archive.manifests()[1:], LocalFileSystem.ls

    def failing(self: LocalFileSystem, path: str, **options: object) -> object:
        if path.endswith(folder):
            raise OSError(errno.EIO, "connection lost")
        return ls(self, path, **options)

    monkeypatch.setattr(LocalFileSystem, "ls", failing)
    with pytest.raises(BucketError, match="connection lost"):
        prune(archive, "c", old, Links())
    assert archive.bucket.has(MODEL)


@pytest.mark.parametrize("folder", [MANIFESTS, TREES])
def test_prune_keeps_needed_chunks_when_a_listing_is_empty(
    archive: Archive, monkeypatch: pytest.MonkeyPatch, folder: str
) -> None:
    old, keys = archive.manifests()[1:], archive.bucket.keys
    monkeypatch.setattr(archive.bucket, "keys", lambda below: [] if below == folder else keys(below))
    with pytest.raises(BucketError, match="listing"):
        prune(archive, "c", old, Links())
    assert archive.bucket.has(MODEL)


def test_prune_accepts_a_tree_that_was_never_saved(archive: Archive, tmp_path: Path) -> None:
    archive.bucket.delete([tree_key(scan(tmp_path / "output").tree.root)])
    prune(archive, "c", archive.manifests()[1:], Links())
    assert len(archive.bucket.keys(CHUNKS)) == 2


def test_file_that_changed_after_its_scan_is_not_uploaded(archive: Archive, tmp_path: Path) -> None:
    files = folder_with(tmp_path / "queue", {STATE: "before"})
    (tmp_path / "queue" / STATE).write_text("after!")
    with pytest.raises(Unavailable):
        save(archive, files)
    assert not archive.bucket.has(chunk_key(digest_of(b"before")))
