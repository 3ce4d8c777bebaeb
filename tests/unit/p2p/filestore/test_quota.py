"""What a node learns from a volume that really fails with EDQUOT, and how it recovers from a wrong lesson."""

from __future__ import annotations

import asyncio
import shutil
import time
from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace

import psutil
import pytest

from config.settings import FileSettings
from coordination.scheduling.fit import Offer
from p2p.filestore.freeing.cleaner import StoreCleaner
from p2p.filestore.quota import limit, probe
from p2p.filestore.quota.ballast import BALLAST_BYTES
from p2p.filestore.quota.limit import Quota
from p2p.filestore.storing.loans import LARGE_BYTES, Loan, Loans
from p2p.filestore.storing.store import Store
from p2p.runner.client import AttemptReport
from p2p.system import disk_space
from p2p.transfer.sending.scan import scan
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.attempt.phases import Phase
from p2p.worker.disk import quota_faults
from p2p.worker.disk.full_disk import FullDisk
from p2p.worker.disk.quota_faults import QuotaFaults
from p2p.worker.folders.job_folders import JobFolders
from tests.support.patience import HUNG
from tests.support.volumes import hidden_quota

MB = 1 << 20
SIZE = 4 * MB


class Volume:
    def __init__(self, folder, set_quota, declared):
        self.folder = folder
        self.set_quota = set_quota
        self.skipped_seconds = 0
        self.has_jobs = False
        self.quota = Quota(
            folder,
            [folder],
            declared,
            now=lambda: time.monotonic() + self.skipped_seconds,
            has_jobs=lambda: self.has_jobs,
        )

    def fill(self):
        with pytest.raises(OSError, match="quota"):
            (self.folder / "weights").write_bytes(bytes(2 * SIZE))

    def after(self, seconds):
        self.skipped_seconds += seconds
        self.quota.turn()
        self.quota.turn()
        return disk_space.usage(self.folder)


@pytest.fixture
def volume(tmp_path, monkeypatch, request):
    monkeypatch.setattr(limit, "BEYOND_BYTES", 2 * MB)
    monkeypatch.setattr(quota_faults, "LEAST_SAVE_BYTES", 2 * SIZE)
    monkeypatch.setattr("p2p.filestore.quota.meter.WAIT_SECONDS", HUNG)
    with hidden_quota(tmp_path / "volume", SIZE) as set_quota:
        volume = Volume(tmp_path / "volume", set_quota, getattr(request, "param", None))
        monkeypatch.setattr(disk_space, "limits", [volume.quota])
        with closing(volume.quota):
            yield volume


@pytest.mark.parametrize("volume", [SIZE], indirect=True)
def test_declared_capacity_applies_to_its_volume_only(volume, tmp_path):
    (volume.folder / "weights").write_bytes(bytes(3 * MB))
    assert disk_space.usage(volume.folder) == (SIZE, 3 * MB, MB, False)
    assert disk_space.usage(tmp_path).total == shutil.disk_usage(tmp_path).total


@pytest.mark.parametrize(("volume", "at_close"), [(None, False), (None, True), (9 * SIZE, False)], indirect=["volume"])
def test_limit_is_learned_from_a_failed_write(volume, at_close):
    volume.set_quota(SIZE, at_close=at_close)
    volume.fill()
    disk_space.suspect_quota()
    assert volume.after(0).free == 0
    (volume.folder / "weights").unlink()
    assert volume.after(limit.LAST_RETEST_SECONDS).free == pytest.approx(SIZE, abs=MB)


@pytest.mark.parametrize("no_inodes", [False, True])
def test_limit_is_forgotten_when_the_quota_is_raised(volume, no_inodes):
    volume.set_quota(SIZE, no_inodes=no_inodes)
    volume.fill()
    assert volume.quota.check()
    volume.has_jobs = True
    volume.set_quota(9 * SIZE)
    assert not volume.after(limit.FIRST_RETEST_SECONDS).is_learned


def test_limit_stays_if_files_are_deleted_during_a_test(volume, monkeypatch):
    volume.fill()
    assert volume.quota.check()
    monkeypatch.setattr(limit.QuotaMeter, "catch_up", lambda *_: (volume.folder / "weights").unlink())
    assert volume.quota.check()
    assert disk_space.usage(volume.folder).is_learned


def test_limit_is_not_tested_in_the_room_of_a_running_job_but_expires(volume, monkeypatch):
    assert volume.quota.check(2 * SIZE)
    volume.has_jobs = True
    monkeypatch.delattr(probe, "append")
    assert volume.after(limit.LAST_RETEST_SECONDS).is_learned
    assert not volume.after(limit.EXPIRY_SECONDS).is_learned


@pytest.mark.parametrize("restarts", [False, True])
def test_loan_on_a_network_volume_lets_the_program_delete_its_folder(volume, tmp_path, restarts):
    save = volume.folder / "step-1/weights"
    save.parent.mkdir()
    save.write_bytes(b"weights")
    (entry,) = scan(save.parent).tree.entries
    loans = Loans(tmp_path / "loans")
    with save.open("rb") as file:
        loans.add(Loan(entry, bytes(save), save.stat().st_ino, save.stat().st_mtime_ns, "a.1", file.fileno()), "root")
    if restarts:
        loans = Loans(tmp_path / "loans")
    assert loans.read(entry.object, 0, entry.size) == b"weights"
    assert str(save) not in [file.path for file in psutil.Process().open_files()]
    allocations = Allocations("n", Offer(node="n"), tmp_path, 1, lending_folders=loans.needed_folders)
    assert allocations.busy_folders() == {"a.1"}
    save.unlink()
    save.write_bytes(b"other weights")
    assert loans.changed() == [entry.object]
    with pytest.raises(FileNotFoundError):
        loans.read(entry.object, 0, entry.size)


def test_learned_limit_deletes_no_results(volume, monkeypatch):
    cleaner = StoreCleaner(Store(volume.folder / "files"), FileSettings(), set, reserve_bytes=MB)
    folder = volume.folder / "jobs/a.1"
    folder.mkdir(parents=True)
    (folder / "model").write_bytes(bytes(SIZE // 2))
    volume.fill()
    assert volume.quota.check()
    assert (cleaner.free_bytes(), cleaner.report().lacking.bytes) == (0, 0)
    later = time.time() + 120
    monkeypatch.setattr(time, "time", lambda: later)
    assert JobFolders(folder.parent).prune((), keep=9, hours=9, disk_share=0.2) == 0


@pytest.mark.parametrize(
    ("size", "error", "is_quota"),
    [
        pytest.param(0, "exit code 1", True, id="no room for a message"),
        pytest.param(SIZE, "exit code 1", False, id="other failure"),
        pytest.param(SIZE, "SafetensorError: Disk quota exceeded (os error 122)", True, id="partial file deleted"),
        pytest.param(SIZE, "exit code 1: saving step 4", True, id="partial file deleted and message lost"),
        pytest.param(SIZE, "exit code 1: saving step 4\nKeyError: 'loss'", False, id="bug after large saves"),
        pytest.param(9 * SIZE, "OSError: [Errno 122] Disk quota exceeded: '/home/me/.cache'", False, id="other volume"),
        pytest.param(SIZE, "ResourceExhausted: 429 Quota exceeded for requests per minute", False, id="rate limit"),
        pytest.param(SIZE, "Disk quota exceeded, beside another job", False, id="not alone"),
    ],
)
async def test_only_the_nodes_own_write_blames_the_quota(volume, size, error, is_quota):
    volume.set_quota(size)
    job = LocalJob(id="a", attempt=1, spec=ClaimedSpec({}), directory=str(volume.folder / "a.1"))
    report = AttemptReport("a", 1, "exited", None, 1, int(time.time() * 1000), 1, reason="exit", error=error)
    jobs = {job.key: job}
    if "beside" in error:
        jobs["b", 1] = replace(job, id="b")
    disk = FullDisk(Allocations("n", Offer(node="n"), volume.folder, 1), volume.quota.ballast)
    tenants = [SimpleNamespace(save_bytes=LARGE_BYTES)] if "saving" in error else []
    faults = QuotaFaults(volume.quota, SimpleNamespace(tenants=tenants), jobs, disk)
    assert not faults.holds(job, report._replace(exit_code=0))
    assert faults.holds(job, report)
    released = asyncio.Queue()
    running = asyncio.create_task(faults.run(released.put_nowait))
    assert await asyncio.wait_for(released.get(), HUNG) == [report]
    running.cancel()
    assert (job.quota.is_exceeded, disk_space.usage(volume.folder).is_learned) == (is_quota, is_quota)
    assert not list(volume.folder.iterdir())


def test_ballast_is_released_if_preparing_an_attempt_has_filled_the_volume(volume):
    volume.set_quota(2 * SIZE)
    volume.quota.ballast.fill()
    volume.fill()
    job = LocalJob(id="a", attempt=1, spec=ClaimedSpec({}), directory=str(volume.folder / "a.1"))
    job.enter(Phase.ENDED)
    disk = FullDisk(Allocations("n", Offer(node="n"), volume.folder, 1), volume.quota.ballast)
    faults = QuotaFaults(volume.quota, SimpleNamespace(tenants=()), {job.key: job}, disk)
    faults._look([])
    assert volume.quota.ballast.missing_bytes() == 0  # its result may be about to be recorded
    faults._look([])
    assert volume.quota.ballast.missing_bytes() == BALLAST_BYTES
