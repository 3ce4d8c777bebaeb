"""The lab of a run, and what its user does there: install a release, submit jobs and fetch their weights."""

from __future__ import annotations

import hashlib
import subprocess
import tempfile
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from pathlib import Path

from bench.goodput.project import gpu
from bench.goodput.schedule import Job
from tests import pins
from tests.lab import packages
from tests.lab.lab import Lab
from tests.lab.machine import Folder
from tests.lab.spec import Spec
from tests.support.platforms.builds import unpack
from tests.support.platforms.fake_driver import A100

SPARE_HOSTS = 3  # a job does not return to the last three hosts on which it failed
SOURCES = {name: Path(gpu.__file__).with_name(name).read_text() for name in ("train.py", "train_sharded.py", "gpu.py")}
WEIGHTS = "out/weights.pt"


@contextmanager
def cluster(jobs: Collection[Job], release: str | None, megabits: int | None) -> Iterator[Lab]:
    """A cluster of this checkout or of a release. Each host has one GPU, so no two jobs share a host."""
    count = sum(job.nodes for job in jobs) + SPARE_HOSTS
    hosts = [Spec(name=f"box-{number}", number=10 + number, gpus=(A100,)) for number in range(1, count + 1)]
    packages.frameworks()
    with Lab(hosts, shared_folder=True, preinstalled=True) as lab:
        install(lab, release)
        lab.up()
        for host in lab.hosts.values() if megabits else ():
            host.limit_download(megabits=megabits)
        events = lab.laptop.path(str(gpu.EVENTS))
        events.touch()
        events.chmod(0o666)
        yield lab


def install(lab: Lab, release: str | None) -> None:
    """Install a release on the laptop, or else this checkout."""
    if not release:
        lab.install()
        return
    with tempfile.TemporaryDirectory() as folder:
        wheel = packages.build_wheel(Path(folder), unpack(release, Path(folder, "source")))
        lab.laptop.write({wheel.name: wheel.read_bytes()})
    lab.laptop.run(f"uv venv venv && uv pip install --python venv {wheel.name}")
    lab.laptop.write({".profile": ". ~/venv/bin/activate\n"})


class Training:
    """A submitted job.

    Under ``use-gpu``, the driver shows the program at full utilization until it exits, even while it hangs.
    """

    def __init__(self, lab: Lab, job: Job, steps: int) -> None:
        self.job, self._laptop = job, lab.laptop
        self._arguments = f"{job.program} {job.name} {steps} {job.megabytes} {job.seconds_per_save}"
        self._project = Folder(lab.laptop, job.name)
        self._project.write(SOURCES)
        submit = "run -d"
        python = f"{packages.frameworks()}/bin/python"
        if job.nodes > 1:
            submit += f" --nodes {job.nodes}"
        if job.installs_packages:
            packages.download(*pins.PYTORCH)
            self._project.write({"requirements.txt": "\n".join(pins.PYTORCH)})
            python = "python"
        self.id = self._project.run(f"p2pctl {submit} -- use-gpu {python} {self._arguments}").strip()

    def fetched_weights(self) -> str:
        """The hash of the weights that the user gets from the completed job."""
        self._project.run(f"p2pctl run --attach {self.id}")
        return _hash(self._project.path(WEIGHTS))

    def undisturbed_weights(self) -> str:
        """The hash of the weights of the same program, run at full speed on the laptop without the cluster."""
        folder = Folder(self._laptop, f"undisturbed-{self.job.name}")
        folder.write(SOURCES)
        variables = f"UNDISTURBED=1 WORLD_SIZE={self.job.nodes} MASTER_ADDR=127.0.0.1 MASTER_PORT=29500"
        command = f"{variables} nice -n 10 {packages.frameworks()}/bin/python {self._arguments}"
        ranks = [folder.start(f"RANK={rank} {command}", stdout=subprocess.DEVNULL) for rank in range(self.job.nodes)]
        if {rank.wait() for rank in ranks} != {0}:
            raise RuntimeError(f"the undisturbed run of {self.job.name} failed")
        return _hash(folder.path(WEIGHTS))


def _hash(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
