"""``p2pctl cluster doctor --gpus`` on a real node that confines jobs, with a simulated driver and libcuda."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from p2p.cli.doctor import gpu_jobs
from tests.support.inside import p2pctl
from tests.support.nodes import NEVER, NodeProcess, wait_until
from tests.support.platforms.fake_driver import H100, FakeDriver
from tests.support.platforms.programs import lack

TOKEN = "a-token-that-only-the-tests-may-have"


def test_admin_sees_a_fault_that_only_confined_jobs_have(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gpu_jobs, "START_SECONDS", NEVER)
    driver, device = FakeDriver(tmp_path / "driver", [H100]), tmp_path / "nvidia-uvm"
    closed = driver.cuda.state.rename(tmp_path / "closed")
    driver.cuda.state.symlink_to(closed)
    node = NodeProcess(tmp_path / "node", ["--no-populate", "--host", "127.0.0.1"])
    node.environment |= driver.env | {"FAKE_CUDA_DEVICE": str(device), "RINGRIFT_CLUSTER_AUTH_TOKEN": TOKEN}

    def run(*words: str) -> dict:
        return json.loads(p2pctl("--json", "cluster", *words, via=node, P2P_TOKEN=TOKEN).out)

    with node:
        if obstacle := wait_until(lambda: run("confinement")["nodes"])[0]["cannot_confine"]:
            lack(obstacle)
        (finding,) = run("doctor", "--gpus")["findings"]
        assert "members' jobs are affected, because in a confined job cuInit failed" in finding["says"]
        assert len(device.read_text().split()) == 4  # the node's check, its call for members, and two unconfined jobs
        assert "FAKE_CUDA_DEVICE" in run("confinement")["withheld_variables"]["nodes"]["n1"]
