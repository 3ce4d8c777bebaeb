"""A node that is short of space deletes the folders of finished attempts, unless they have the only copy of results."""

from __future__ import annotations

import errno
import os
import shutil
from pathlib import Path

import pytest

from coordination.space.amounts import Space, total
from p2p.worker.folders.job_folders import OUTCOMES, FolderOutcomes, JobFolders, protect

MB = 1 << 20


@pytest.fixture
def root(tmp_path: Path) -> Path:
    for name in ("failed.1", "only-copy.1", "running.1", "stored.1"):
        (folder := tmp_path / "jobs" / name).mkdir(parents=True)
        (folder / "model.pt").write_bytes(os.urandom(2 * MB))
        FolderOutcomes(folder.parent).note_end(folder, failed=name == "failed.1")
        os.utime(folder, (1, 1))
    protect(tmp_path / "jobs/only-copy.1")
    os.link(tmp_path / "jobs/stored.1/model.pt", tmp_path / "object")
    return tmp_path / "jobs"


def test_only_space_that_deleting_would_free_counts(root: Path) -> None:
    folders = JobFolders(root)
    assert total(folders.disposable({"running.1"}).values()).bytes == 2 * MB
    (root.parent / "object").unlink()
    assert total(folders.disposable({"running.1"}).values()).bytes == 4 * MB


def test_only_copies_stay(root: Path) -> None:
    folders = JobFolders(root)
    folders.dispose(folders.disposable({"running.1"}), Space(50 * MB), {})
    assert {child.name for child in root.iterdir()} == {"only-copy.1", "running.1", OUTCOMES}


def disposable(root: Path) -> set[str]:
    """As a node sees them after a restart."""
    for folder in root.glob("*.1"):
        os.utime(folder, (1, 1))
    return {folder.name for folder in JobFolders(root).disposable({"running.1"})}


def test_job_cannot_change_its_outcome_by_its_mode_or_its_files(root: Path) -> None:
    (root / "stored.1").chmod(0o7755)
    (folder := root / "only-copy.1").chmod(0o700)
    (folder / OUTCOMES).mkdir()
    (folder / OUTCOMES / "only-copy.1.stored").touch()
    assert disposable(root) == {"failed.1", "stored.1"}


def test_folder_whose_record_was_lost_counts_as_an_only_copy(root: Path) -> None:
    shutil.rmtree(root / OUTCOMES)
    assert disposable(root) == set()


def test_repeated_result_with_an_only_copy_withdraws_the_earlier_record(root: Path) -> None:
    for name in ("failed.1", "stored.1"):
        FolderOutcomes(root).note_end(root / name, failed=True, has_only_copy=True)
    assert disposable(root) == set()


def test_retry_at_a_quota_releases_an_only_copy_but_no_large_results(root: Path) -> None:
    outcomes = FolderOutcomes(root)
    for name in ("failed.1", "only-copy.1"):
        outcomes.note_end(root / name, failed=True, has_only_copy=True)
        outcomes.release(root / name, with_only_copy=True)
    assert disposable(root) == {"failed.1", "stored.1"}


def test_ordinary_record_takes_no_inode_and_no_flush(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (folder := root / "short.1").mkdir()
    for call in ("open", "mkdir", "fsync"):
        monkeypatch.setattr(os, call, lambda *_, **__: pytest.fail("a short job must not need this call"))
    FolderOutcomes(root).note_end(folder, failed=False)
    monkeypatch.undo()
    assert "short.1" in disposable(root)


def test_file_system_without_hard_links_has_records_too(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def link(source: str, target: str) -> None:
        raise OSError(errno.EPERM, "Operation not permitted")

    (folder := root / "short.1").mkdir()
    monkeypatch.setattr(os, "link", link)
    FolderOutcomes(root).note_end(folder, failed=False)
    assert "short.1" in disposable(root)


def test_records_go_after_their_folder(root: Path) -> None:
    JobFolders(root).make_room({"running.1"}, 1 << 62)
    disposable(root)
    assert FolderOutcomes(root).read() == {"running.1": {"stored"}}


def test_a_folder_keeps_only_its_logs_while_the_full_disk_cannot_store_them(root: Path) -> None:
    folder = root / "failed.1"
    for name in ("stderr", "stderr.old"):
        (folder / name).write_text("No space left on device")
    (folder / "elsewhere").symlink_to(root / "running.1")
    os.utime(folder, (1, 1))
    folders = JobFolders(root)
    folders.dispose(folders.disposable({"running.1"}), Space(4 * MB), {folder.name: ("stderr",)})
    assert {child.name for child in folder.iterdir()} == {"stderr", "stderr.old"}
    assert (root / "running.1/model.pt").exists()
