"""The folders whose outcomes 0.6.0 and earlier releases kept in their modes."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from config.settings import Settings
from coordination.space.amounts import Disk, Space
from p2p.worker.folders import job_folders
from p2p.worker.folders.job_folders import FolderOutcomes, JobFolders, create_records
from p2p.worker.launch import job_site

MODES = {"large.1": 0o6700, "only-copy.1": 0o3700, "failed.1": 0o1700, "unmarked.1": 0o700}  # the oldest first


@pytest.fixture
def root(tmp_path: Path) -> Path:
    for at, (name, mode) in enumerate(MODES.items(), 1):
        (folder := tmp_path / "data/jobs" / name).mkdir(parents=True)
        (folder / "model").write_bytes(bytes(10_000))
        folder.chmod(mode)
        os.utime(folder, (at, at))
    return tmp_path / "data/jobs"


def finish(root: Path, name: str, *, has_only_copy: bool = False) -> None:
    (root / name).mkdir(exist_ok=True)
    (root / name / "model").write_bytes(bytes(10_000))
    FolderOutcomes(root).note_end(root / name, failed=False, has_only_copy=has_only_copy)
    os.utime(root / name, (100, 100))


def names(root: Path) -> set[str]:
    return {path.name for path in root.glob("*.1")}


def disposable(root: Path) -> set[str]:
    return {folder.name for folder in JobFolders(root).disposable(())}


def test_worker_migrates_at_its_start_and_no_old_folder_is_disposable(root, monkeypatch):
    monkeypatch.setattr(job_site, "_prepare_folders", lambda settings: job_site.JobSite())
    monkeypatch.setattr(job_site, "ConfinementSite", lambda *_: None)
    job_site.prepare(Settings(node_id="n1", host="127.0.0.1", data_dir=root.parent))
    unverified = {"failed.1": {"unverified"}, "unmarked.1": {"unverified"}}
    assert FolderOutcomes(root).read() == {"large.1": {"large-results"}, **unverified}
    assert disposable(root) == set()


def test_old_folders_are_cleaned_after_disposable_ones_and_their_only_copies_last(root, monkeypatch):
    create_records(root)
    finish(root, "new.1")
    monkeypatch.setattr(job_folders.disk_space, "measure", lambda path: Disk(Space(1 << 30), Space(0)))
    for name in ("new.1", "failed.1", "unmarked.1", "only-copy.1", "large.1"):
        before = names(root)
        JobFolders(root).make_room((), 1)
        assert before - names(root) == {name}


def test_unverified_folders_do_not_displace_newer_ones(root):
    create_records(root)
    finish(root, "new.1")
    JobFolders(root).prune((), keep=3, hours=1e9, disk_share=1.0)
    assert names(root) == {"large.1", "only-copy.1", "new.1"}


@pytest.mark.parametrize("has_only_copy", [False, True])
def test_attempt_that_runs_during_the_upgrade_gets_its_own_outcome_which_a_restart_keeps(root, has_only_copy):
    create_records(root)
    finish(root, "unmarked.1", has_only_copy=has_only_copy)
    create_records(root)
    assert disposable(root) == (set() if has_only_copy else {"unmarked.1"})
    assert ("unmarked.1" in FolderOutcomes(root).read()) != has_only_copy
