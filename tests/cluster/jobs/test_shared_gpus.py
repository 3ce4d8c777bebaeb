"""A real node on the simulated driver shares its machine with other programs."""

from __future__ import annotations

import os
import pwd
import re
from collections.abc import Iterator

import pytest

from tests.support.cli import p2pctl
from tests.support.nodes import NodeProcess, wait_until
from tests.support.platforms.fake_driver import H100, FakeDriver

SETTINGS = {"work": {"gpu_sample_seconds": 0.1}, "queue": {"lease_seconds": 600, "heartbeat_seconds": 0.2}}
GPU = {"gpus": 1, "cpus": 0}


@pytest.fixture(scope="module")
def driver(tmp_path_factory: pytest.TempPathFactory) -> FakeDriver:
    return FakeDriver(tmp_path_factory.mktemp("driver"), [H100, H100])


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory, driver: FakeDriver) -> Iterator[NodeProcess]:
    made = NodeProcess(tmp_path_factory.mktemp("node"), ["--no-populate"], SETTINGS)
    made.environment |= driver.env
    with made:
        yield made


def test_jobs_avoid_an_occupied_gpu_and_use_it_once_it_is_free(node: NodeProcess, driver: FakeDriver) -> None:
    driver.occupy(0, os.getpid(), memory_mb=400)
    driver.occupy(1, memory_mb=300, kind="compute+graphics")
    wait_until(lambda: [gpu["state"] for gpu in node.request("GET", "/gpus")[1]["gpus"]] == ["stranger", "free"])
    both = node.submit(command=["true"], requires={**GPU, "gpus": 2})
    command = [driver.use_gpu, "sh", "-c", "echo $CUDA_VISIBLE_DEVICES > gpu"]
    for job in [node.submit(command=command, requires=GPU) for _ in range(3)]:
        assert node.wait_for(job, "completed")["warnings"] == []
        assert (node.data / f"jobs/{job}.1/gpu").read_text().strip() == driver.uuids[1]
    user = pwd.getpwuid(os.getuid()).pw_name
    assert f"(user {user}, pid {os.getpid()}, 400 MB)" in node.job(both)["why_pending"]
    assert re.search(rf"{user} +not a job .* pid {os.getpid()} holds 400M", p2pctl("nodes", "gpus", via=node).out)
    driver.release(0)
    node.wait_for(both, "completed")


def test_jobs_that_meet_on_a_gpu_are_warned_while_they_run_and_afterwards(
    node: NodeProcess, driver: FakeDriver
) -> None:
    stop = node.data / "stop"
    command = [driver.use_gpu, "sh", "-c", f"until [ -e {stop} ]; do sleep 0.1; done"]
    owner = node.submit(command=command, requires={**GPU, "gpus": 2})
    node.wait_for(owner, "running")
    taker = node.submit(command=["env", "CUDA_VISIBLE_DEVICES=0", *command], requires={"cpus": 0})
    warnings = {owner: f"GPU 0 was also used by job {taker}", taker: f"it used GPU 0, which belongs to job {owner}"}
    wait_until(lambda: node.job(owner)["warnings"] and node.job(taker)["warnings"])
    for job, warning in warnings.items():
        assert warning in p2pctl("job", job, via=node).out
    stop.touch()
    for job, warning in warnings.items():
        assert warning in p2pctl("wait", job, via=node).out
        assert warning in p2pctl("why", job, via=node).out
