"""A node that is short of space deletes the folders of finished attempts, unless they have the only copy of results."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from coordination.space.amounts import Space, total
from p2p.worker.folders.job_folders import JobFolders, note_end, protect

MB = 1 << 20


@pytest.fixture
def root(tmp_path: Path) -> Path:
    for name in ("failed.1", "only-copy.1", "running.1", "stored.1"):
        (folder := tmp_path / "jobs" / name).mkdir(parents=True)
        (folder / "model.pt").write_bytes(os.urandom(2 * MB))
        note_end(folder, failed=name == "failed.1")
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
    assert {child.name for child in root.iterdir()} == {"only-copy.1", "running.1"}


def test_an_inherited_mode_marks_no_only_copy(root: Path) -> None:
    (folder := root / "stored.1").chmod(0o2755)
    note_end(folder, failed=False)
    os.utime(folder, (1, 1))
    assert "stored.1" in {child.name for child in JobFolders(root).disposable(())}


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
