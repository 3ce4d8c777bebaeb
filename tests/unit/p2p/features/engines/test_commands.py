"""Which Python an engine runs in, and which job settings it gets."""

from __future__ import annotations

import os
import sys
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import uv

from p2p.features.engines import ray_cluster, start_torchrun
from p2p.features.engines.dask_cluster import DaskCluster
from p2p.features.engines.driver import DriverCommand, lacks, taken_apart
from p2p.features.engines.job import EngineMember, member_of
from p2p.features.engines.main import main, torchrun_command, torchrun_environment
from p2p.features.engines.ray_cluster import RayCluster


@pytest.mark.parametrize(
    ("command", "python", "program"),
    [
        ("python a.py --x 1", "python", "python a.py --x 1"),
        (".venv/bin/python3.12 -m a", ".venv/bin/python3.12", ".venv/bin/python3.12 -m a"),
        ("bash run.sh", "python", "bash run.sh"),
        ("uv run a.py --with b", "uv run python", "python a.py --with b"),
        ("uv run --frozen --with dask -p 3.12 a.py", "uv run --frozen --with dask -p 3.12 python", "python a.py"),
        ("/opt/uv run --group=gpu python a.py", "/opt/uv run --group=gpu python", "python a.py"),
        ("uv run -m a.b c", "uv run python", "python -m a.b c"),
        ("uv run --extra x papermill a.ipynb", "uv run --extra x python", "papermill a.ipynb"),
    ],
)
def test_the_engine_runs_in_the_python_of_the_driver(
    command: str, python: str, program: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(Path(uv.find_uv_bin()).parent))
    monkeypatch.setenv("CLICOLOR_FORCE", "1")  # some jobs set it, and it changes uv's help
    assert taken_apart(command.split()) == DriverCommand(python.split(), program.split())


def test_inline_script_dependencies_are_shared_with_the_engine(tmp_path: Path) -> None:
    script = tmp_path / "a.py"
    script.write_text('# /// script\n# dependencies = ["dask[distributed]"]\n# ///\n')
    needs = ["--no-project", "--with-requirements", str(script)]
    assert taken_apart(["uv", "run", str(script)]).python == ["uv", "run", *needs, "python"]


def test_workers_find_the_modules_beside_the_program(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", "/lib")
    assert taken_apart(["python", "-u", "src/a.py", "b.py"]).module_path == f"{tmp_path}/src:/lib"
    monkeypatch.delenv("PYTHONPATH")
    assert taken_apart(["uv", "run", "-m", "a"]).module_path == str(tmp_path)


def test_option_of_a_later_uv_keeps_its_value(tmp_path: Path) -> None:
    (later := tmp_path / "uv").write_text("#!/bin/sh\necho '      --novel <NOVEL>  An option of a later version'\n")
    later.chmod(0o755)
    assert taken_apart([str(later), "run", "--novel", "x", "a.py"]).program == ["python", "a.py"]


def test_missing_engine_is_reported_with_an_install_hint() -> None:
    assert lacks([sys.executable], "json", "json") is None
    code, sentence = lacks([sys.executable], "no_such_engine", "some[engine]") or (0, "")
    assert (code, sentence.startswith("ModuleNotFoundError: ")) == (1, True)  # another node may have it
    assert "uv run --with 'some[engine]'" in sentence
    assert (lacks(["/no/python"], "json", "json") or (0, ""))[0] == 127


ENVIRONMENT = {
    **{"P2P_JOB_ID": "j", "P2P_ATTEMPT": "2", "P2P_NODE_ID": "box", "P2P_JOB_DIR": "/jobs/j.2"},
    **{"P2P_CPUS": "2.5", "P2P_MEMORY_MB": "4000", "CUDA_VISIBLE_DEVICES": "GPU-1,GPU-2"},
    **{"RANK": "1", "WORLD_SIZE": "3", "MASTER_ADDR": "10.0.0.3", "MASTER_PORT": "32001"},
}
MEMBER = member_of(ENVIRONMENT)


def options(command: list[str]) -> dict[str, str]:
    return {word: value for word, value in pairwise(command) if word.startswith("--")}


def test_an_engine_offers_no_more_than_the_job_has(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ray_cluster, "LINKS", tmp_path)
    (tmp_path / "p2p-ray-killed").symlink_to("/no/such/folder")
    driver = DriverCommand(["python"], ["python", "a.py"])
    welcome: dict[str, Any] = {"address": "10.0.0.3:4000", "token": "t"}
    dask = options(DaskCluster(MEMBER, driver).worker(welcome, "10.0.0.4"))
    assert (dask["--nthreads"], dask["--memory-limit"], dask["--resources"]) == ("2", "4000MiB", "GPU=2")
    mine = EngineMember(**{**{name: getattr(MEMBER, name) for name in EngineMember.__slots__}, "folder": tmp_path})
    cluster = RayCluster(mine, driver)
    ray = options(cluster.worker(welcome, "10.0.0.4"))
    cluster.clean_up()
    assert (ray["--num-cpus"], ray["--num-gpus"]) == ("2", "2")
    assert int(ray["--memory"]) + int(ray["--object-store-memory"]) == 4000 << 20
    assert Path(ray["--temp-dir"]).parent == tmp_path
    assert list(tmp_path.iterdir()) == []


def test_torchrun_starts_a_process_for_each_gpu_and_shares_the_cores() -> None:
    driver = taken_apart(["uv", "run", "train.py"])
    command = torchrun_command(MEMBER, driver, 2)
    told = options(command)
    assert command[:5] == ["uv", "run", "python", start_torchrun.__file__, "30"]
    assert command[-3:] == ["--no-python", "python", "train.py"]
    assert (told["--nnodes"], told["--node-rank"], told["--nproc-per-node"]) == ("3", "1", "2")
    assert (told["--master-addr"], told["--master-port"]) == ("10.0.0.3", "32001")
    assert torchrun_environment(MEMBER, 2) == {"OMP_NUM_THREADS": "1"}


@pytest.mark.parametrize(
    ("codes", "code"), [([42], 42), ([1, -15, 42], 42), ([-15, 1], 1), ([1, -11], 139), ([-15, -9], 137)]
)
def test_torchrun_exits_with_the_code_of_the_cause_and_not_of_a_consequence(codes: list[int], code: int) -> None:
    assert start_torchrun.exit_code(codes) == code


def test_single_node_job_needs_no_port() -> None:
    alone = member_of({name: value for name, value in ENVIRONMENT.items() if name.startswith("P2P_")})
    assert (alone.rank, alone.size, alone.gpus, alone.on_loopback) == (0, 1, 0, True)
    assert "--standalone" in torchrun_command(alone, taken_apart(["python", "a.py"]), 1)


def test_driver_does_not_inherit_the_local_rank_of_the_gang(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "environ", {**ENVIRONMENT, "LOCAL_RANK": "0", "LOCAL_WORLD_SIZE": "1"})
    monkeypatch.setattr(sys, "argv", ["p2p-engine", "dask", "--", "/no/python", "driver.py"])
    assert main() == 127
    assert dict(os.environ) == ENVIRONMENT


def test_gang_without_its_key_starts_no_engine(monkeypatch: pytest.MonkeyPatch, capsys) -> None:
    monkeypatch.setattr(os, "environ", {**ENVIRONMENT})
    monkeypatch.setattr(sys, "argv", ["p2p-engine", "dask", "--", "python", "driver.py"])
    monkeypatch.setattr("p2p.features.engines.main.lacks", lambda *_: None)
    monkeypatch.setattr(
        "p2p.features.engines.main.CLUSTERS", {"dask": SimpleNamespace(module="", package="", oldest=())}
    )
    assert main() == 2
    assert "P2P_GANG_KEY is not set" in capsys.readouterr().err
