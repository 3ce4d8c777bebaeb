"""Programs that accept only indexes in CUDA_VISIBLE_DEVICES, on a real node whose first two GPUs are taken."""

from __future__ import annotations

import json
import os
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from p2p import Client
from tests.support.inside import p2pctl
from tests.support.nodes import NEVER, NodeProcess
from tests.support.platforms.fake_driver import A100, H100, SOURCES, FakeDriver
from tests.support.platforms.libraries import unpacked

# Like vLLM, it logs the error to stdout, and long before it exits.
PARSES = """
import os, sys
try:
    print(sorted(map(int, os.environ["CUDA_VISIBLE_DEVICES"].split(","))), os.environ["CUDA_DEVICE_ORDER"])
except ValueError as error:
    print(error, "\\n" * 50)
    sys.exit("the engine failed to start")
"""
PROGRAM = [sys.executable, "-c", PARSES]
OWN = "[2, 3] PCI_BUS_ID\n"
LAST_TWO = {"gpus": 2, "gpu_model": "H100"}
FLAGS = ("--gpus", 2, "--gpu-model", "H100")


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    folder = tmp_path_factory.mktemp("names")
    made = NodeProcess(folder, ["--no-populate"])
    made.environment |= FakeDriver(folder / "driver", [A100, A100, H100, H100]).env
    with made:
        yield made


@pytest.fixture(autouse=True)
def own_folders(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))


def finished(node: NodeProcess, command: list[str], **fields: object) -> tuple[dict, str]:
    job = node.submit(command=command, requires=LAST_TWO, retry_backoff_seconds=0, **fields)
    return node.wait_for(job, "completed", "failed"), node.request("GET", f"/jobs/{job}/logs")[1]


def test_run_gives_indexes(node: NodeProcess, tmp_path: Path) -> None:
    said = p2pctl("run", "-v", "--json", "--working-dir", "none", *FLAGS, *PROGRAM, via=node, cwd=tmp_path)
    (job,) = json.loads(said.out)["jobs"]
    assert (job["state"], job["attempt"], job["warnings"]) == ("completed", 1, [])
    assert p2pctl("logs", job["id"], via=node).out == OWN and "--cuda-devices uuid" in said.err


def test_job_that_cannot_parse_uuids_runs_again_with_indexes(node: NodeProcess) -> None:
    job, output = finished(node, PROGRAM)
    assert (job["state"], job["attempt"], output) == ("completed", 2, OWN)
    assert ["run again with indexes" in warning for warning in job["warnings"]] == [True]
    assert "cuda_devices" not in p2pctl("job", job["id"], "--spec", "--json", via=node).out, "rerun may switch too"


def test_job_that_has_chosen_uuids_keeps_them_and_names_the_flag(node: NodeProcess) -> None:
    job, _ = finished(node, PROGRAM, cuda_devices="uuid", max_attempts=2)
    assert (job["state"], job["reason"], job["attempt"]) == ("failed", "exit", 2)
    assert "--cuda-devices index" in p2pctl("wait", job["id"], via=node).out


@pytest.mark.campaign("libraries")
@pytest.mark.parametrize("warm", [True, False])
def test_function_that_cannot_parse_uuids_runs_again_with_indexes(
    node: NodeProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, warm: bool
) -> None:
    def own_gpus() -> list[int]:
        return sorted(map(int, os.environ["CUDA_VISIBLE_DEVICES"].split(",")))

    monkeypatch.chdir(tmp_path)
    with Client(node.url).executor(warm=warm, retry_backoff_seconds=0, **LAST_TWO) as executor:
        assert executor.submit(own_gpus).result(NEVER) == [2, 3]


@pytest.mark.campaign("libraries")
def test_slurm_step_that_cannot_parse_uuids_runs_again_with_indexes(node: NodeProcess, tmp_path: Path) -> None:
    (tmp_path / "parse.py").write_text(PARSES)
    script = f"srun --export=NONE {sys.executable} {tmp_path}/parse.py"
    job = p2pctl("sbatch", "--parsable", "--gres=gpu:H100:2", "--wrap", script, via=node, cwd=tmp_path).id
    assert p2pctl("wait", job, via=node).code == 0
    assert p2pctl("logs", job, via=node).out == OWN


def installed(folder: Path, package: str) -> dict[str, str]:
    """The variables with which Python finds this package, and stand-ins for what it imports."""
    shutil.copy(SOURCES / "real_parsers.py", unpacked(folder, package) / "sitecustomize.py")
    return {"PYTHONPATH": str(folder)}


@pytest.mark.campaign("libraries")
@pytest.mark.parametrize("version", ["0.14.5", "0.15.2", "0.20.4"])
def test_deepspeed_launches_its_script_on_the_jobs_own_gpus(node: NodeProcess, tmp_path: Path, version: str) -> None:
    env = installed(tmp_path / "packages", f"deepspeed=={version}")
    (tmp_path / "train.py").write_text(PARSES)
    command = [sys.executable, "-m", "deepspeed.launcher.runner", str(tmp_path / "train.py")]
    job, output = finished(node, command, env=env)
    assert (job["state"], job["attempt"], output.count("[2, 3]")) == ("completed", 2, 2), job["error"]
    if version != "0.20.4":  # these initialize CUDA when they are imported
        job, output = finished(node, command, env=env | {"COUNTED_EARLY": "1"}, cuda_devices="index", max_attempts=1)
        assert "before 0.15.2" in job["warnings"][0] if version == "0.14.5" else output.count("[2, 3]") == 2


@pytest.mark.campaign("libraries")
def test_older_vllm_finds_the_jobs_own_gpus(node: NodeProcess, tmp_path: Path) -> None:
    program = (
        "from vllm.platforms.interface import Platform; Platform.device_control_env_var = 'CUDA_VISIBLE_DEVICES'; "
        "print('GPUs', sorted(map(Platform.device_id_to_physical_device_id, (0, 1))))"
    )
    job, output = finished(node, [sys.executable, "-c", program], env=installed(tmp_path / "packages", "vllm==0.9.2"))
    assert (job["state"], job["attempt"], output) == ("completed", 2, "GPUs [2, 3]\n"), job["error"]
