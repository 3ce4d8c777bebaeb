"""A confined job cannot create NVIDIA's devices, so the node does that before the job starts."""

from __future__ import annotations

import asyncio
import signal
from pathlib import Path
from unittest.mock import Mock

import pytest

from p2p.worker.confinement import paths
from p2p.worker.gpu import probe
from p2p.worker.to_leader import confinement_watch
from p2p.worker.to_leader.confinement_watch import ConfinementWatch
from tests.support.platforms.fake_cuda import FakeCuda

GPU = "GPU-00000000-0000-0000-0000-000000000001"


class Machine:
    """It has just booted. Its only devices are the files in `dev`."""

    def __init__(self, worker, folder: Path) -> None:
        self.worker, self.dev, self.cuda = worker, folder / "dev", FakeCuda(folder)
        self.dev.mkdir()
        self.cuda.show([GPU])
        self.uvm = self.dev / "nvidia-uvm"
        self.watch = ConfinementWatch(worker.site, lambda: None)

    async def start(self, *, confined: bool = True, gpus: tuple[str, ...] = (GPU,)) -> list[str]:
        """Returns the devices that the job may open."""
        job = self.worker.job(confined=confined)
        job.gpus = gpus
        if job.needs_preparation:
            await self.watch.prepare(job)
        return [Path(device).name for device in self.worker.site.paths.devices if device.startswith(str(self.dev))]

    def calls(self) -> int:
        return len(self.uvm.read_text().splitlines()) if self.uvm.exists() else 0


@pytest.fixture
def machine(new_worker, tmp_path, monkeypatch) -> Machine:
    made = Machine(new_worker(), tmp_path)
    monkeypatch.setenv("LD_LIBRARY_PATH", str(tmp_path))
    monkeypatch.setenv("FAKE_CUDA_DEVICE", str(made.uvm))
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    monkeypatch.setattr(paths, "devices", lambda: tuple(map(str, sorted(made.dev.iterdir()))))
    return made


async def test_first_confined_gpu_jobs_wait_for_one_call_that_creates_the_devices(machine):
    assert await machine.start(confined=False) == await machine.start(gpus=()) == []
    assert await asyncio.gather(machine.start(), machine.start()) == [["nvidia-uvm"]] * 2
    assert machine.calls() == 1


async def test_next_job_gets_a_device_that_has_appeared_or_was_removed(machine):
    await machine.start()
    (machine.dev / "infiniband").mkdir()
    assert await machine.start() == ["infiniband", "nvidia-uvm"]
    machine.uvm.unlink()
    assert await machine.start() == ["infiniband", "nvidia-uvm"] and machine.calls() == 1


async def test_failed_call_does_not_stop_the_job_and_is_repeated_for_the_next(machine, caplog):
    machine.cuda.show([GPU], init=802)
    assert await machine.start() == [] and "cuInit returned 802" in caplog.text
    machine.cuda.show([GPU])
    assert await machine.start() == ["nvidia-uvm"]


async def test_job_starts_although_the_call_hangs(machine, monkeypatch, caplog):
    monkeypatch.setattr(probe, "DEADLINE_SECONDS", 0.1)
    machine.cuda.show([GPU], init=-signal.SIGSTOP)
    assert await machine.start() == [] and "did not finish" in caplog.text


@pytest.mark.parametrize("runs_mps", [False, True])
async def test_node_reports_that_members_cannot_use_its_mps(new_worker, tmp_path, monkeypatch, runs_mps):
    site = new_worker().site
    site.host, site.obstacle = site.host._replace(problem=""), ""
    monkeypatch.setenv("CUDA_MPS_PIPE_DIRECTORY", str(tmp_path))
    (tmp_path / ("control" if runs_mps else "log")).touch()
    monkeypatch.setattr(confinement_watch, "REFRESH_SECONDS", 0)
    monkeypatch.setattr(site, "refresh", Mock(side_effect=InterruptedError))
    watch = ConfinementWatch(site, lambda: None)
    with pytest.raises(InterruptedError):
        await watch.run()
    assert (confinement_watch.NO_MPS in watch.report()["problems"]) == runs_mps
