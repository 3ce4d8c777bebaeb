"""Saving and pruning a backup when its store or its source misbehaves."""

from __future__ import annotations

import asyncio
import errno
import threading
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from fsspec.implementations.local import LocalFileSystem

from config.settings import ArchiveSettings
from coordination.alerts import AlertBook
from coordination.events import EventBus
from coordination.http.link import Links
from coordination.leader.files.holders import FileHolders
from p2p.filestore.backup.archive import CHUNKS, MANIFESTS, TREES, BackupArchive, BackupManifest, chunk_key, tree_key
from p2p.filestore.backup.bucket import BucketError, open_bucket
from p2p.filestore.backup.prune import prune
from p2p.filestore.backup.save import STATE, TREE_LIST, FolderSource, Saver
from p2p.loops import archive as archive_loop
from p2p.transfer.content import digest_of
from p2p.transfer.download import Unavailable
from p2p.transfer.sending.scan import Scanned, scan

MODEL = chunk_key(digest_of(b"model"))


def folder_with(folder: Path, files: dict[str, str]) -> Scanned:
    folder.mkdir()
    for name, text in files.items():
        (folder / name).write_text(text)
    return scan(folder)


def save(archive: BackupArchive, files: Scanned) -> str:
    Saver(archive, Links()).save(FolderSource(files), files.tree.root)
    return files.tree.root


@pytest.fixture
def archive(tmp_path: Path) -> BackupArchive:
    """Two backups that name one output, behind an fsspec driver that lists folder by folder, as SFTP does."""
    archive = BackupArchive(open_bucket(f"local://{tmp_path}/backup"))
    archive.claim("c")
    output = save(archive, folder_with(tmp_path / "output", {"model": "model"}))
    for number in (1, 2):
        queue = folder_with(tmp_path / f"queue{number}", {STATE: str(number), TREE_LIST: f"{output} outputs\n"})
        archive.publish(BackupManifest("c", number, number, save(archive, queue), []))
    return archive


@pytest.mark.parametrize("folder", [MANIFESTS, TREES, MODEL.rpartition("/")[0]])
def test_failed_listing_is_an_error_and_deletes_nothing(
    archive: BackupArchive, monkeypatch: pytest.MonkeyPatch, folder: str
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
    archive: BackupArchive, monkeypatch: pytest.MonkeyPatch, folder: str
) -> None:
    old, keys = archive.manifests()[1:], archive.bucket.keys
    monkeypatch.setattr(archive.bucket, "keys", lambda below: [] if below == folder else keys(below))
    with pytest.raises(BucketError, match="listing"):
        prune(archive, "c", old, Links())
    assert archive.bucket.has(MODEL)


@pytest.mark.parametrize("folder", [MANIFESTS, TREES, CHUNKS])
def test_deletion_that_the_driver_silently_skips_stops_the_pruning(archive, monkeypatch, folder) -> None:
    rm = LocalFileSystem.rm
    monkeypatch.setattr(LocalFileSystem, "rm", lambda self, paths: f"/{folder}/" in paths[0] or rm(self, paths))
    chunks = archive.bucket.keys(CHUNKS)
    with pytest.raises(BucketError, match=f"refused to delete 1 of 1 objects, such as {folder}/"):
        prune(archive, "c", archive.manifests()[1:], Links())
    assert archive.bucket.keys(CHUNKS) == chunks


def test_prune_accepts_a_tree_that_was_never_saved(archive: BackupArchive, tmp_path: Path) -> None:
    archive.bucket.delete([tree_key(scan(tmp_path / "output").tree.root)])
    prune(archive, "c", archive.manifests()[1:], Links())
    assert len(archive.bucket.keys(CHUNKS)) == 2


def test_file_that_changed_after_its_scan_is_not_uploaded(archive: BackupArchive, tmp_path: Path) -> None:
    files = folder_with(tmp_path / "queue", {STATE: "before"})
    (tmp_path / "queue" / STATE).write_text("after!")
    with pytest.raises(Unavailable):
        save(archive, files)
    assert not archive.bucket.has(chunk_key(digest_of(b"before")))


def test_new_small_files_cost_one_request_each_and_saved_ones_are_not_uploaded_again(
    archive: BackupArchive, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked, has = list[str](), archive.bucket.has
    monkeypatch.setattr(archive.bucket, "has", lambda key: asked.append(key) or has(key))
    contents = {str(number): f"file {number}" for number in range(100)}
    save(archive, folder_with(tmp_path / "first", contents))
    assert len(asked) < 20
    assert all(has(chunk_key(digest_of(text.encode()))) for text in contents.values())

    second, saver = folder_with(tmp_path / "second", {**contents, "0": "new"}), Saver(archive, Links())
    saver.save(FolderSource(second), second.tree.root)
    assert saver.uploaded_bytes == len("new") + len(second.tree.raw)


async def test_store_that_never_responds_raises_an_alert(
    archive: BackupArchive, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_over, alerts = threading.Event(), AlertBook(EventBus())
    monkeypatch.setattr(archive.bucket, "keys", lambda folder: is_over.wait() and [])
    monkeypatch.setattr(archive_loop, "STALLED_SECONDS", 0.0)
    dispatcher: Any = SimpleNamespace(leads=True, files=FileHolders(), now_ms=lambda: 0)
    files: Any = SimpleNamespace(store=SimpleNamespace(folder=tmp_path))
    check: Any = SimpleNamespace(run=lambda leads: asyncio.sleep(0))
    options: Any = {"leader_check": check, "state": tmp_path, "cluster": lambda: "c", "applied": lambda: 3}
    loop = archive_loop.ArchiveLoop(archive, ArchiveSettings(), files, dispatcher, alerts, **options)
    try:
        for _ in range(2):
            await loop.turn()
            await asyncio.sleep(0)
        assert "has not responded" in loop.status()["error"]
        assert [alert["alert"] for alert in alerts.standing()] == ["archive_failing"]
    finally:
        dispatcher.leads = False
        await loop.turn()
        is_over.set()
