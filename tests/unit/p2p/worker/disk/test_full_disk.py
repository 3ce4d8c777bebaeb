"""How a worker recovers when its jobs have used up the blocks or the inodes of a real file system."""

from __future__ import annotations

import errno
import os
import shutil
from types import SimpleNamespace

import pytest

from config.settings import FileSettings
from coordination.alert_catalogue import as_alerts
from coordination.scheduling.fit import Offer
from coordination.space.amounts import Space
from coordination.space.node_plan import free_for_jobs
from p2p.filestore.freeing.cleaner import StoreCleaner
from p2p.filestore.freeing.job_room import JobRoom
from p2p.filestore.quota.ballast import BALLAST_BYTES, Ballast
from p2p.filestore.storing.store import Store
from p2p.monitoring.alerting.detectors.low_disk import low_disk
from p2p.system import disk_space
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.disk.disk_guard import FinishedFolders
from p2p.worker.disk.full_disk import FullDisk
from p2p.worker.folders.job_folders import JobFolders, create_records
from tests.support.platforms.small_disks import fill, small_disk
from tests.unit.p2p.transfer.trees import kept

NO_PROCESS = 1 << 23  # above the kernel's largest pid


@pytest.fixture
def node(tmp_path):
    with small_disk(tmp_path, "size=8m,nr_inodes=400"):
        (tmp_path / "jobs").mkdir()
        yield Allocations("n1", Offer(node="n1"), tmp_path / "jobs", 4)


@pytest.fixture
def disk(node, tmp_path):
    disk = FullDisk(node, Ballast(tmp_path / "ballast"))
    assert disk.keep_ballast()
    return disk


def running(node, name):
    job = LocalJob(id=name, attempt=1, spec=ClaimedSpec({}), directory=node.directory_of(name, 1))
    job.pid = os.getpid()
    node.jobs[job.key] = job
    return job


def test_each_exit_gets_space_although_a_job_keeps_writing(node, disk, tmp_path):
    def released():
        fill(tmp_path / "weights")
        disk.look()
        return shutil.disk_usage(tmp_path).free

    jobs = [running(node, "other"), running(node, "writer")]
    assert released() == BALLAST_BYTES // 2
    for job in jobs:
        assert released() == 0
        job.pid = NO_PROCESS
        assert released() == BALLAST_BYTES // 4


def test_node_takes_no_job_until_its_ballast_fits_again(node, disk, tmp_path):
    survivor = running(node, "survivor")
    writer = running(node, "writer")
    writer.pid = NO_PROCESS
    fill(tmp_path / "weights")
    disk.look()
    disk.look()
    node.measure_disk()
    assert not node.free_slots()
    (tmp_path / "weights").unlink()
    disk.look()
    assert node.free_slots()
    assert (tmp_path / "ballast").stat().st_size == BALLAST_BYTES
    assert (writer.met_full_disk, survivor.met_full_disk) == (True, False)


@pytest.mark.parametrize("has_only_copy", [False, True])
def test_inodes_are_freed_but_an_only_copy_waits_for_nodes_clean(node, disk, has_only_copy):
    folder = node.attempt_folder("a", 1)
    folder.mkdir()
    for number in range(os.statvfs(folder).f_favail - 2):  # too few for a job and its logs
        (folder / str(number)).touch()
    node.folder_outcomes.note_end(folder, failed=True, has_only_copy=has_only_copy)
    os.utime(folder, (1, 1))
    disk.look()
    assert node.disk_full
    measured = disk_space.measure(folder)
    FinishedFolders(node, SimpleNamespace(unstored=())).delete(measured, free_for_jobs(measured, 0), 0)
    assert folder.exists() == has_only_copy
    node.make_room(0)
    disk.look()
    assert not node.disk_full


@pytest.mark.parametrize("has_only_copy", [False, True])
def test_outcome_that_finds_no_inode_is_written_later_and_an_only_copy_needs_none(node, tmp_path, has_only_copy):
    def is_disposable_after_restart():
        return bool(JobFolders(node.folder).disposable(()))

    create_records(node.folder)
    (folder := node.attempt_folder("a", 1)).mkdir()
    (folder / "model").write_bytes(bytes(100_000))
    for number in range(os.statvfs(folder).f_favail):
        (tmp_path / str(number)).touch()
    node.folder_outcomes.note_end(folder, failed=True, has_only_copy=has_only_copy)
    os.utime(folder, (1, 1))
    finished = FinishedFolders(node, SimpleNamespace(unstored=()))
    assert bool(finished.size()) != has_only_copy
    assert not is_disposable_after_restart()
    (tmp_path / "0").unlink()
    finished.size()
    assert is_disposable_after_restart() != has_only_copy


@pytest.mark.parametrize("free_inodes", [-1, 0], ids=["cephfs", "fuse"])
def test_nodes_clean_deletes_nothing_for_an_invented_inode_count(node, disk, monkeypatch, free_inodes):
    folder = node.attempt_folder("a", 1)
    folder.mkdir()
    node.folder_outcomes.note_end(folder, failed=True, has_only_copy=True)
    os.utime(folder, (1, 1))
    real = os.statvfs(folder)
    invented = os.statvfs_result((*real[:6], free_inodes, free_inodes, *real[8:]))
    monkeypatch.setattr(os, "statvfs", lambda path: invented)
    disk.look()
    node.make_room(0)
    assert folder.exists()
    assert not node.disk_full


def test_idle_node_does_not_use_the_rest_of_its_quota_for_ballast(node, tmp_path, monkeypatch):
    def allocate(handle, offset, size):
        if size > BALLAST_BYTES:
            raise OSError(errno.EDQUOT, "Disk quota exceeded")

    disk = FullDisk(node, Ballast(tmp_path / "ballast"))
    assert disk.needs_early_ballast()
    monkeypatch.setattr(os, "posix_fallocate", allocate)
    assert not disk.needs_early_ballast()


def test_finished_folders_give_their_inodes_to_the_inputs_of_the_next_job(node, tmp_path):
    store = Store(tmp_path / "files")
    room = JobRoom(store, StoreCleaner(store, FileSettings(), set), lambda root, apart_from: [], 0)
    room.finished = FinishedFolders(node, SimpleNamespace(unstored=()))
    for age, name in enumerate("abc", 1):
        (folder := node.attempt_folder(name, 1)).mkdir()
        for number in range(80):
            (folder / str(number)).touch()
        node.folder_outcomes.note_end(folder, failed=False)
        os.utime(folder, (age, age))
    room.free_for_jobs()
    assert len(list(node.folder.glob("*.1"))) == 3
    room.free_for_jobs(files=100)
    assert [folder.name for folder in node.folder.glob("*.1")] == ["c.1"]


def test_lack_of_inodes_is_reported_to_the_leader_and_named_in_disk_low(node, tmp_path):
    store = Store(tmp_path / "files")
    kept(store, tmp_path / "games", {str(number): b"%d" % number for number in range(20)})
    cleaner = StoreCleaner(store, FileSettings(), set)
    assert not cleaner.report().lacking
    for number in range(os.statvfs(tmp_path).f_favail - 30):
        (node.folder / str(number)).touch()
    space = cleaner.report()
    assert (space.lacking, space.is_full) == (Space(0, 11), True)
    [message] = as_alerts(low_disk("n1", tmp_path, disk_space.measure(tmp_path), 1, leads=True)).values()
    assert "30 inodes are free" in message and "the populator is stopped" in message
