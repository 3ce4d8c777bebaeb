"""``p2pctl cluster doctor --gpus`` on a real node with a simulated driver and a simulated libcuda."""

from __future__ import annotations

import json
import re
import signal
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from coordination.findings import cuda_errors
from p2p.cli.client import CliClient
from p2p.cli.doctor import gpu_jobs
from tests.support import cli
from tests.support.inside import p2pctl
from tests.support.nodes import NEVER, NodeProcess, wait_until
from tests.support.platforms.fake_cuda import FakeCuda
from tests.support.platforms.fake_driver import A100, H100, FakeDriver
from tests.support.platforms.libraries import unpacked

Findings = dict[str, dict[str, str]]


class Host(NodeProcess):
    """Four whole GPUs, and one MIG instance."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, ["--no-populate"], {"work": {"gpu_sample_seconds": 0.1}})
        self.driver = FakeDriver(folder / "driver", [H100] * 4 + [replace(A100, mig=("3g.20gb",))])
        self.cuda, self.gpus = self.driver.cuda, [*self.driver.uuids[:4], self.driver.uuids[5]]
        self.environment |= self.driver.env

    def states(self) -> list[str]:
        return [gpu["state"] for gpu in self.request("GET", "/gpus")[1]["gpus"]]

    def unfinished(self) -> list[str]:
        return [job["id"] for job in self.request("GET", "/jobs")[1]["jobs"] if job["finished_at"] is None]

    def check(self) -> tuple[int, Findings]:
        """The exit code, and the finding about each GPU by its UUID."""
        said = p2pctl("cluster", "doctor", "--gpus", "--json", via=self)
        rows = json.loads(said.out)["findings"]
        return said.code, {uuid: row for row in rows for uuid in self.gpus if f"({uuid})" in row["says"]}


@pytest.fixture(scope="module")
def started(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Host]:
    with Host(tmp_path_factory.mktemp("host")) as host:
        yield host


@pytest.fixture
def host(started: Host, monkeypatch: pytest.MonkeyPatch) -> Host:
    monkeypatch.setattr(gpu_jobs, "START_SECONDS", NEVER)
    started.cuda.show(started.gpus)
    wait_until(lambda: set(started.states()) == {"free"})
    return started


def test_every_free_gpu_is_checked_and_the_others_are_left_alone(host: Host) -> None:
    job = host.submit(command=["sleep", "600"], requires={"gpus": 1, "gpu_model": "H100"}, priority=0)
    (busy,) = host.wait_for(job, "running")["gpus"]
    occupied = next(uuid for uuid in host.gpus if uuid != busy)
    host.driver.occupy(occupied, memory_mb=70_000)
    try:
        wait_until(lambda: "stranger" in host.states())
        code, found = host.check()
        assert host.unfinished() == [job] and host.job(job)["attempt"] == 1
    finally:
        host.driver.release(occupied)
        host.request("POST", f"/jobs/{job}/cancel")
    assert f"not checked: it is allocated to {job}" in found.pop(busy)["says"]
    assert "not checked: a process outside the queue" in found.pop(occupied)["says"]
    assert found.pop(host.gpus[4])["says"].endswith("by UUID; jobs get no index for it")
    assert [row["says"].endswith("by UUID and by index") for row in found.values()] == [True, True]
    assert code == 0


def test_wrong_gpu_and_cuda_error_are_problems_with_a_remedy(host: Host) -> None:
    a, b, c, d, mig = host.gpus
    host.cuda.show([b, a, c, d, mig], errors={c: 46})
    code, found = host.check()
    assert (code, [found[uuid]["level"] for uuid in host.gpus]) == (1, ["problem"] * 3 + ["ok"] * 2)
    assert f"named by index: with CUDA_VISIBLE_DEVICES=0, CUDA sees {b[4:]} instead" in found[a]["says"]
    assert "--cuda-devices uuid" in found[a]["fix"]
    assert "CUDA_ERROR_DEVICE_UNAVAILABLE" in found[c]["says"] and "nvidia-smi -c" in found[c]["fix"]


@pytest.mark.campaign("libraries")
@pytest.mark.parametrize(
    ("init", "words"),
    [
        (802, "nvidia-fabricmanager"),
        (777, "error 777"),
        (-signal.SIGKILL, "signal 9"),
        (-signal.SIGALRM, "within 30 s"),
    ],
)
def test_failure_to_initialize_cuda_is_explained(host: Host, init: int, words: str) -> None:
    host.cuda.show(host.gpus, init_in_jobs=init)
    code, found = host.check()
    assert (code, [words in row["says"] + row["fix"] for row in found.values()]) == (1, [True] * 5)


def test_cordoned_node_is_reported_as_not_checked(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gpu_jobs, "START_SECONDS", 0)
    assert p2pctl("nodes", "cordon", "n1", via=host).code == 0
    try:
        code, found = host.check()
    finally:
        p2pctl("nodes", "uncordon", "n1", via=host)
    assert (code, ["its job did not start" in row["says"] for row in found.values()]) == (1, [True] * 5)
    assert not host.unfinished()


def test_terminated_check_leaves_no_jobs(host: Host) -> None:
    host.cuda.show(host.gpus, init_in_jobs=-signal.SIGSTOP)
    with cli.begin("cluster", "doctor", "--gpus", via=host) as doctor:
        wait_until(host.unfinished)
        doctor.terminate()
        assert doctor.wait(NEVER) == 130
    assert not host.unfinished()


def test_check_interrupted_during_its_submission_leaves_no_jobs(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    def post_and_lose_the_response(*arguments: object, **keywords: object) -> None:
        monkeypatch.setattr(CliClient, "post_once", post)
        post(*arguments, **keywords)
        raise KeyboardInterrupt

    post = CliClient.post_once
    monkeypatch.setattr(CliClient, "post_once", post_and_lose_the_response)
    assert p2pctl("cluster", "doctor", "--gpus", via=host).code == 130
    assert not host.unfinished()


@pytest.mark.campaign("libraries")
def test_signatures_and_error_codes_match_nvidias_header(tmp_path: Path) -> None:
    (header,) = unpacked(tmp_path / "package", "nvidia-cuda-runtime-cu12").rglob("include/cuda.h")
    exported = subprocess.check_output(["nm", "-D", FakeCuda(tmp_path, header.parent).library], text=True)
    assert " T cuMemAlloc_v2" in exported and " T cuDeviceGetUuid_v2" in exported
    names = {int(code): name for name, code in re.findall(r"CUDA_ERROR_(\w+) += (\d+)", header.read_text())}
    assert {code: error.name for code, error in cuda_errors.ERRORS.items()}.items() <= names.items()
