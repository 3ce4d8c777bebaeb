"""Which GPUs count as occupied by other programs, and the warnings of jobs that meet on a GPU."""

from __future__ import annotations

import os
import pwd
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from coordination.jobs import error_text
from coordination.scheduling.fit import Offer
from p2p.runner.client import AttemptReport
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.attempt.occupancy import LINGER_SECONDS
from p2p.worker.attempt.phases import Phase
from p2p.worker.gpu.accounting import identify
from p2p.worker.gpu.devices import GpuMemoryHolder, GpuReading, NodeGpuReading, ProcessInfo
from p2p.worker.lifecycle.results import result_of
from tests.support.warning_texts import text_of

FOLDER = Path("/data/jobs")


class Machine:
    """A node with the GPUs G0 and G1, whose readings concern G0."""

    def __init__(self, **settings: bool) -> None:
        self.now, self.reading = 0.0, NodeGpuReading()
        self.node = Allocations("n", Offer(node="n", cpus=8), FOLDER, 8, gpus=lambda: self.reading, **settings)
        self.node.occupancy.clock = lambda: self.now
        self.read()

    def read(self, *holders: GpuMemoryHolder, after: float = 0.0, **facts: Any) -> str:
        """Take a reading, and return who occupies G0."""
        self.now += after
        facts.setdefault("used_mb", sum(holder.memory_mb or 0 for holder in holders))
        first = GpuReading(uuid="G0", index=0, memory_mb=80_000, holders=holders, **facts)
        self.reading = NodeGpuReading(gpus=(first, GpuReading(uuid="G1", index=1, memory_mb=80_000)))
        return self.occupied

    @property
    def occupied(self) -> str:
        return self.node.free().gpus[0].occupied

    def start(self, name: str, *gpus: str, share: float = 1.0, **fields: Any) -> LocalJob:
        requires = {"gpus": len(gpus), "gpu_share": share}
        return self.node.add({"id": name, "attempt": 1, "requires": requires, "gpus": gpus, **fields})


def program(name: str, memory_mb: int | None, **more: Any) -> GpuMemoryHolder:
    return GpuMemoryHolder(7, memory_mb, process=ProcessInfo(1, 7, name, user="ann"), **more)


def process_of(job: str, folder: Path = FOLDER) -> GpuMemoryHolder:
    return GpuMemoryHolder(8, 9_000, process=ProcessInfo(1, 8, "python", job, 1, f"{folder}/{job}.1"))


@pytest.mark.parametrize(
    ("holder", "facts", "counts"),
    [
        pytest.param(program("python", 410, utilization=0.0), {}, True, id="idle notebook"),
        pytest.param(program("blender", 5_000, kind="both"), {}, True, id="renderer"),
        pytest.param(program("python", 600, kind="both"), {}, True, id="simulator"),
        pytest.param(program("nvidia-cuda-mps", 9_000), {}, True, id="MPS server with clients"),
        pytest.param(GpuMemoryHolder(7, 500), {}, True, id="other namespace"),
        pytest.param(None, {"used_mb": 30_000}, True, id="only memory shows"),
        pytest.param(None, {"used_mb": 900, "utilization": 99.0}, True, id="little memory, but busy"),
        pytest.param(program("python", None), {"lends_memory": True}, True, id="WSL2 process"),
        pytest.param(program("python", 500), {"lends_memory": True, "used_mb": 30_000}, True, id="unified process"),
        pytest.param(GpuMemoryHolder(7, 3_000, kind="graphics"), {}, False, id="display"),
        pytest.param(program("gnome-shell", 1_500, kind="both"), {}, False, id="compositor"),
        pytest.param(program("chrome", 400, kind="both", utilization=80.0), {}, False, id="browser"),
        pytest.param(program("nvidia-cuda-mps", 60), {}, False, id="idle MPS server"),
        pytest.param(program("nvitop", 0), {}, False, id="monitor"),
        pytest.param(None, {"used_mb": 1_400, "utilization": 9.0}, False, id="unlisted desktop"),
        pytest.param(None, {"used_mb": 30_000, "lends_memory": True}, False, id="unified memory"),
        pytest.param(GpuMemoryHolder(7, None), {"used_mb": 8_000, "lends_memory": True}, False, id="WSL2 desktop"),
        pytest.param(program("a foreign process", 30_000, kind="declared"), {}, False, id="declared"),
        pytest.param(process_of("finished"), {}, False, id="own leftover"),
    ],
)
def test_only_computing_occupies_a_gpu(holder: GpuMemoryHolder | None, facts: dict[str, Any], counts: bool) -> None:
    machine = Machine()
    assert bool(machine.read(*filter(None, [holder]), **facts)) == counts
    assert not machine.read()


def test_occupant_is_named() -> None:
    assert Machine().read(program("a;\x1bb", 78_000)) == "GPU 0 is used by a??b (user ann, pid 7, 78000 MB)"
    assert "python (job j of another node, pid 8" in Machine().read(process_of("j", Path("/second/jobs")))
    own = identify(os.getpid())
    assert own is not None and own.user == pwd.getpwuid(os.getuid()).pw_name


def test_setting_turns_the_rule_off() -> None:
    machine = Machine(avoid_occupied=False)
    job = machine.start("a", "G0")
    assert (machine.read(program("python", 78_000)), text_of(job.gpu_use.warnings)) == ("", "")


@pytest.mark.parametrize(
    ("holders", "fields"),
    [([GpuMemoryHolder(7, 9_000)], {}), ([], {}), ([program("python", 9_000)], {"image": "torch"})],
    ids=["other namespace", "only memory shows", "unreadable process in an image"],
)
def test_untraceable_use_belongs_to_the_job_until_it_outlasts_it(
    holders: list[GpuMemoryHolder], fields: dict[str, str]
) -> None:
    machine = Machine()
    job = machine.start("a", "G0", **fields)
    assert not machine.read(*holders, used_mb=9_000)
    assert not machine.read(*holders, used_mb=9_000, after=600)
    job.phase = Phase.ENDED
    assert not machine.occupied, "the next job would wait for a reading"
    assert not machine.read(*holders, used_mb=9_000), "the driver is still releasing the memory"
    assert machine.read(*holders, used_mb=9_000, after=LINGER_SECONDS)
    assert not text_of(job.gpu_use.warnings)


def test_unlisted_memory_passes_from_job_to_job() -> None:
    machine = Machine()
    for name in "abc":
        job = machine.start(name, "G0")
        job.phase = Phase.ENDED  # before any reading has shown it
        assert not machine.read(used_mb=9_000, after=LINGER_SECONDS)


@pytest.mark.parametrize("holders", [[GpuMemoryHolder(7, 9_000)], []], ids=["other namespace", "only memory shows"])
def test_earlier_occupant_is_not_mistaken_for_a_fractional_job(holders: list[GpuMemoryHolder]) -> None:
    machine = Machine()
    assert machine.read(*holders, used_mb=9_000)
    job = machine.start("a", "G0", share=0.5)
    assert machine.read(*holders, used_mb=9_000)
    assert not text_of(job.gpu_use.warnings)


def test_adopted_job_is_not_foreign() -> None:
    machine = Machine()
    assert machine.read(GpuMemoryHolder(7, 9_000))
    spec = Machine().start("a", "G0").spec
    machine.node.adopt("a", 1, spec)
    assert not machine.occupied


def test_job_is_warned_of_a_process_that_came_after_the_reading() -> None:
    machine = Machine()
    job = machine.start("a", "G0")
    assert machine.read(program("python", 500), process_of("a"))
    assert text_of(job.gpu_use.warnings).endswith(
        "GPU 0 was also used outside the queue, by python (user ann, pid 7, 500 MB)"
    )


@pytest.mark.parametrize(
    ("gpus", "command", "advice"),
    [
        (["G1"], ["sh", "-c", "deepspeed --num_gpus 1 train.py"], "Remove --num_gpus, --include"),
        (["G1"], ["python", "train.py", "--deepspeed", "ds.json"], "do not change CUDA_VISIBLE_DEVICES"),
        ([], ["python", "train.py"], "Request the GPUs that it needs with --gpus"),
    ],
)
def test_both_jobs_are_warned_when_one_takes_the_gpu_of_the_other(
    gpus: list[str], command: list[str], advice: str
) -> None:
    machine = Machine()
    owner, taker = machine.start("a", "G0"), machine.start("b", *gpus, command=command)
    assert machine.read(process_of("b")) == "GPU 0 is used by job b (pid 8, 9000 MB)"
    assert text_of(owner.gpu_use.warnings) == "GPU conflict: GPU 0 was also used by job b, which was not given it"
    assert text_of(taker.gpu_use.warnings).startswith("GPU conflict: it used GPU 0, which belongs to job a. ")
    assert advice in text_of(taker.gpu_use.warnings)
    owner.phase = Phase.ENDED
    machine.read(process_of("b"))
    assert "belongs to job a" in text_of(taker.gpu_use.warnings)
    taker.phase = Phase.ENDED
    assert not machine.occupied


def test_warning_is_separate_from_the_cause_of_a_failure() -> None:
    machine = Machine()
    job = machine.start("b")
    machine.read(process_of("b"))
    job.outcome = replace(job.outcome, has_folder=False)
    report = AttemptReport(job="b", attempt=1, state="exited", reason="timeout", error="too slow")
    done = result_of(machine.node, report, job)
    assert done.details["warnings"] == job.gpu_use.warnings
    assert error_text.split(done.error, done.details["warnings"]).failure == "too slow"
