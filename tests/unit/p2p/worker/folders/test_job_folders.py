"""Retention of the folders of finished attempts."""

from __future__ import annotations

import os
import time
from pathlib import Path

import pytest

from coordination.scheduling.fit import Offer
from coordination.space import node_plan
from coordination.space.amounts import Disk, Space
from p2p.runner.client import AttemptReport
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.disk.disk_guard import FinishedFolders
from p2p.worker.folders import job_folders
from p2p.worker.folders.job_folders import OUTCOMES, FolderOutcomes, JobFolders
from p2p.worker.lifecycle.results import result_of

KB = 1 << 10


def test_prune_keeps_running_and_recent_attempts(tmp_path: Path) -> None:
    place = Allocations("n", Offer(node="n", cpus=1), tmp_path, 4)
    running = place.add({"id": "runs", "attempt": 1, "requires": {}})
    old = time.time() - 1_000
    for name in (running.folder.name, "old.1", "older.1", "young.1"):
        (tmp_path / name).mkdir()
    os.utime(tmp_path / "old.1", (old, old))
    os.utime(tmp_path / "older.1", (old - 1, old - 1))
    os.utime(running.folder, (old, old))
    assert place.prune(keep=1, hours=24) == 1
    assert sorted(path.name for path in tmp_path.iterdir()) == ["old.1", "runs.1", "young.1"]
    assert place.prune(keep=0, hours=24) == 1
    assert sorted(path.name for path in tmp_path.iterdir()) == ["runs.1", "young.1"]


def test_pruning_and_the_disk_guard_share_their_measurements(tmp_path: Path, monkeypatch) -> None:
    place = Allocations("n", Offer(node="n", cpus=1), tmp_path, 4)
    ended(tmp_path, "old.1", ago=1_000)
    place.prune(keep=1, hours=24)
    monkeypatch.setattr(job_folders, "_space_of", lambda folder: pytest.fail("measured twice"))
    assert FinishedFolders(place, None).size() > 0


def ended(root: Path, name: str, *, ago: float, kb: int = 64, failed: bool = False) -> None:
    """Create the folder of an attempt that finished `ago` seconds ago and left `kb` KiB, partly in a subfolder."""
    folder = root / name
    (folder / "deeper").mkdir(parents=True)
    for path in (folder / "stdout", folder / "deeper" / "model"):
        path.write_bytes(bytes(kb * KB // 2))
        with path.open("rb") as file:
            os.fsync(file.fileno())  # some file systems report no blocks until a sync
    FolderOutcomes(root).note_end(folder, failed=failed)
    at = time.time() - ago
    os.utime(folder, (at, at))


def share_of(root: Path, kb: int) -> float:
    disk = os.statvfs(root)
    return kb * KB / (disk.f_blocks * disk.f_frsize)


def names(root: Path) -> list[str]:
    return sorted(path.name for path in root.iterdir() if path.name != OUTCOMES)


def prune(folders: JobFolders, root: Path, *busy: str, kb: int) -> int:
    return folders.prune(busy, keep=100, hours=24, disk_share=share_of(root, kb))


def test_folders_may_take_a_share_of_their_disk_and_the_oldest_go_first(tmp_path: Path) -> None:
    for n in range(1, 6):
        ended(tmp_path, f"job{n}.1", ago=1_000 - n)
    folders = JobFolders(tmp_path)
    assert prune(folders, tmp_path, kb=1_000) == 0
    assert prune(folders, tmp_path, kb=230) == 2
    assert names(tmp_path) == ["job3.1", "job4.1", "job5.1"]
    ended(tmp_path, "large.1", ago=100, kb=512)
    assert prune(folders, tmp_path, kb=560) == 3
    assert names(tmp_path) == ["large.1"]


def test_running_attempt_does_not_count_towards_the_disk_share(tmp_path: Path) -> None:
    ended(tmp_path, "runs.1", ago=5_000, kb=4_096)
    ended(tmp_path, "old.1", ago=1_000)
    assert prune(JobFolders(tmp_path), tmp_path, "runs.1", kb=100) == 0
    assert names(tmp_path) == ["old.1", "runs.1"]


def test_newest_failures_are_deleted_last(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_plan, "PROTECTED_FAILURES", 2)
    for n in range(1, 4):
        ended(tmp_path, f"bad{n}.1", ago=2_000 - n, failed=True)
        ended(tmp_path, f"good{n}.1", ago=1_000 - n)
    folders = JobFolders(tmp_path)
    assert prune(folders, tmp_path, kb=230) == 3
    assert names(tmp_path) == ["bad2.1", "bad3.1", "good3.1"]
    assert prune(folders, tmp_path, kb=90) == 2
    assert names(tmp_path) == ["bad3.1"]


def test_make_room_deletes_finished_attempts_only_when_needed(tmp_path: Path) -> None:
    for ago, name in enumerate(("new", "old", "running"), 1):
        ended(tmp_path, name, ago=100.0 * ago, kb=256)
    ended(tmp_path, "failed", ago=1.0, kb=256, failed=True)  # just finished, after filling the disk
    folders, disk = JobFolders(tmp_path), os.statvfs(tmp_path)
    free = disk.f_bavail * disk.f_frsize
    assert folders.make_room({"running"}, free + (1 << 50)) == 3
    assert names(tmp_path) == ["running"]
    assert folders.make_room({"running"}, 0) == 0


@pytest.mark.parametrize(
    ("reason", "exit_code", "failed"),
    [("exit", 1, True), ("exit", 0, False), ("timeout", None, True), ("cancelled", None, False)],
)
def test_finish_time_and_failure_are_recorded(tmp_path: Path, reason: str, exit_code: int | None, failed: bool) -> None:
    """A folder's age counts from when its job finished, not from when the files were created."""
    place = Allocations("n", Offer(node="n", cpus=1), tmp_path, 4)
    job = place.add({"id": "long", "attempt": 1, "requires": {}})
    job.folder.mkdir()
    os.utime(job.folder, (1, 1))
    report = AttemptReport(
        job="long", attempt=1, state="exited", exit_code=exit_code, reason=reason, started_ms=1_000, ended_ms=2_000
    )
    result_of(place, report, job)
    assert job.folder.stat().st_mtime > 1
    assert FolderOutcomes(tmp_path).read() == {"long.1": {"failed" if failed else "stored"}}


@pytest.mark.parametrize("reason", ["count", "share", "clean"])
def test_folder_with_an_only_copy_is_deleted_last(reason: str) -> None:
    only = node_plan.Folder(1.0, "only.1", failed=False, has_only_copy=True)
    others = [node_plan.Folder(2.0, "good.1", failed=False), node_plan.Folder(3.0, "bad.1", failed=True)]
    sizes = dict.fromkeys([only, *others], Space(100))
    if reason == "count":
        assert node_plan.recent_folders(sizes, 4.0, keep=1, hours=1) == [only]
    elif reason == "share":
        assert only not in node_plan.folders_over_share(sizes, Disk(Space(1_000, 1_000), Space(700, 700)), 0.05)
    else:
        assert node_plan.folders_to_free(sizes, Space(300)) == [*others, only]


def test_make_room_deletes_the_only_copy_of_a_log_last(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    ended(tmp_path, "unstored.1", ago=200.0)
    ended(tmp_path, "stored.1", ago=100.0)
    monkeypatch.setattr(job_folders.disk_space, "measure", lambda path: Disk(Space(1 << 30), Space(0)))
    Allocations("n", Offer(node="n", cpus=1), tmp_path, 4).make_room(KB, [("unstored", 1)])
    assert names(tmp_path) == ["unstored.1"]


def test_folder_with_results_is_deleted_last(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    ended(tmp_path, "results", ago=400.0, kb=512)
    job_folders.protect(tmp_path / "results")
    ended(tmp_path, "failed", ago=300.0, failed=True)
    ended(tmp_path, "old", ago=200.0)
    ended(tmp_path, "new", ago=100.0)
    folders = JobFolders(tmp_path)
    assert folders.prune((), keep=3, hours=24, disk_share=1.0) == 1
    assert names(tmp_path) == ["new", "old", "results"]
    monkeypatch.setattr(node_plan, "SHORT_DISK_SHARE", 0.0)
    assert prune(folders, tmp_path, kb=256) == 0, "it is exempt from the share while the disk has free space"
    monkeypatch.setattr(node_plan, "SHORT_DISK_SHARE", 1.0)
    ended(tmp_path, "failed", ago=300.0, failed=True)
    assert prune(folders, tmp_path, kb=550) == 3
    assert names(tmp_path) == ["results"]
    assert prune(folders, tmp_path, kb=256) == 1


@pytest.mark.parametrize(
    ("free", "size", "is_deleted"),
    [
        (Space(700, 200), Space(300, 2), False),
        (Space(200, 700), Space(2, 300), False),
        (Space(200, 700), Space(300, 2), True),
        (Space(700, 200), Space(2, 300), True),
    ],
)
def test_folder_with_results_goes_only_for_the_resource_that_is_short(free, size, is_deleted) -> None:
    folder = node_plan.Folder(0.0, "model.1", failed=False, has_results=True)
    assert node_plan.folders_over_share({folder: size}, Disk(Space(1_000, 1_000), free), 0.1) == [folder] * is_deleted
