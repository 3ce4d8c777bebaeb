from __future__ import annotations

import shutil
import sys
import tempfile
from pathlib import Path

import pytest

from config.settings import Settings
from coordination.scheduling.fit import Offer
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.confinement import host
from p2p.worker.confinement.site import ConfinementSite
from p2p.worker.hooks import WorkerHooks
from p2p.worker.launch.start_specs import StartSpecs
from tests.support.platforms.programs import lack


class Worker:
    """The parts of a node that describe a job's processes. Without `abi`, it does not examine the machine."""

    def __init__(self, top: Path, *, abi: int = 0, user=None, **work) -> None:
        self.top, self.data = top, top / "node/data"
        self.data.mkdir(parents=True, exist_ok=True)
        self.settings = Settings(node_id="n", host="127.0.0.1", data_dir=self.data, log_dir=self.data, work=work)
        self.site = ConfinementSite(self.settings, self.data, (), user)
        if abi:
            self.site.host = host.examine(user, most_abi=abi)
            self.site.refresh()
            if self.site.obstacle:
                lack(self.site.obstacle)
        offer = Offer(node="n", cpus=1, memory_mb=1, disk_mb=1)
        self.allocations = Allocations("n", offer, self.data / "jobs", 1, user=user, confinement=self.site)
        self.allocations.folder.mkdir(exist_ok=True)
        self.specs = StartSpecs(self.allocations, WorkerHooks(), "")

    def job(self, name="job", *, confined=True, **fields):
        return self.allocations.local_job(name, 1, ClaimedSpec({"user": "ann", "confined": confined, **fields}))


@pytest.fixture
def new_worker():
    """Its folder is one that every Unix user can enter."""
    top, made = Path(tempfile.mkdtemp(prefix="p2p-test-", dir="/var/tmp")), []
    top.chmod(0o755)

    def make(**options):
        made.append(Worker(top, **options))
        return made[-1]

    make.top, make.newest = top, sys.maxsize
    yield make
    for folder in (top, *(worker.site.of_user("ann").temporary for worker in made)):
        shutil.rmtree(folder, ignore_errors=True)
