"""Unmodified Slurm scripts run on real nodes, and the Slurm commands work with their jobs."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from tests.support.cli import DONE
from tests.support.inside import p2pctl
from tests.support.nodes import ClusterProcesses, NodeProcess

SWEEP = """#!/bin/bash
#SBATCH --job-name=grid
#SBATCH --array=0-2%2       # two at a time
#SBATCH --time=00:05:00 --mem=100M
#SBATCH -c 1
#SBATCH --output=logs/%x_%A_%a.out
#SBATCH --error=logs/%x_%A_%a.err
rates=(0.1 0.2 0.3)
srun sh -c 'echo "rate $1, member $SLURM_ARRAY_TASK_ID of $SLURM_ARRAY_TASK_COUNT"' sh ${rates[$SLURM_ARRAY_TASK_ID]}
echo "cores: $SLURM_CPUS_PER_TASK" >&2
"""
ONE_GPU = """#!/bin/bash -l
#SBATCH -J fit -p gpu
#SBATCH --gres=gpu:a100:1
#SBATCH --mem=1G -t 1-12:00:00
#SBATCH -o slurm-%j.out
#SBATCH --mail-type=END,FAIL
module load cuda
mkdir -p "$SLURM_SUBMIT_DIR/runs/$SLURM_JOB_ID"
echo "$SLURM_JOB_NAME in $SLURM_JOB_PARTITION on $SLURMD_NODENAME with $SLURM_GPUS_ON_NODE GPU: $CUDA_VISIBLE_DEVICES"
"""
TWO_NODES = """#!/bin/bash
#SBATCH --nodes=2 --ntasks-per-node=1
#SBATCH --gpus-per-node=1 --exclusive
#SBATCH --output=logs/%j.out
export MASTER_ADDR=$(scontrol show hostnames "$SLURM_JOB_NODELIST" | head -n 1)
export MASTER_PORT=29500
srun sh -c 'echo "--nnodes $SLURM_NNODES --node_rank $SLURM_PROCID --master $MASTER_ADDR:$MASTER_PORT"'
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """The first of two nodes, each with a GPU."""
    folder = tmp_path_factory.mktemp("slurm")
    with ClusterProcesses(folder, 0, flags=["--no-populate"]) as cluster:
        for name in ("n1", "n2"):
            file = folder / f"{name}.yaml"
            gpus = [{"model": "NVIDIA A100-SXM4-80GB", "memory_mb": 80_000, "uuid": f"GPU-{name}"}]
            file.write_text(yaml.safe_dump({"cpus": 4, "memory_mb": 8_000, "gpus": gpus}))
            peers = ["--no-voter", "--peers", cluster["n1"].address] if name != "n1" else []
            cluster.make(name, "--resources", str(file), *peers).start()
        yield cluster["n1"]


def submit(node: NodeProcess, folder: Path, *words: str) -> str:
    """Run `sbatch` and return the job's number."""
    said = p2pctl("sbatch", *words, via=node, cwd=folder)
    match = re.fullmatch(r"Submitted batch job ([0-9]+)\n", said.out)
    assert match, (said.out, said.err)
    return match[1]


def test_an_array_writes_the_files_that_its_script_names(node: NodeProcess, tmp_path: Path) -> None:
    (tmp_path / "grid.sh").write_text(SWEEP)
    array = submit(node, tmp_path, "grid.sh")
    (tmp_path / "grid.sh").unlink()  # the job has its own copy
    assert p2pctl("wait", array, via=node).code == DONE
    assert p2pctl("job", array, "--json", via=node).json["at_once"] == 2
    assert {file.name: file.read_text() for file in (tmp_path / "logs").iterdir()} == {
        **{f"grid_{array}_{n}.out": f"rate 0.{n + 1}, member {n} of 3\n" for n in range(3)},
        **{f"grid_{array}_{n}.err": "cores: 1\n" for n in range(3)},
    }
    assert p2pctl("logs", f"{array}_1", via=node).out == "rate 0.2, member 1 of 3\n"


def test_script_gets_its_gpu_name_and_folder_from_slurm_variables(node: NodeProcess, tmp_path: Path) -> None:
    (tmp_path / "fit.sh").write_text(ONE_GPU)
    job = submit(node, tmp_path, "fit.sh")
    assert p2pctl("wait", job, via=node).code == DONE
    said = (tmp_path / f"slurm-{job}.out").read_text()
    assert re.fullmatch(r"fit in gpu on (n\d) with 1 GPU: GPU-\1\n", said)
    assert (tmp_path / f"runs/{job}").is_dir()


def test_multi_node_script_starts_a_task_on_each_node(node: NodeProcess, tmp_path: Path) -> None:
    (tmp_path / "ddp.sh").write_text(TWO_NODES)
    job = submit(node, tmp_path, "ddp.sh")
    assert p2pctl("wait", job, via=node).code == DONE
    said = sorted((tmp_path / f"logs/{job}.out").read_text().splitlines(keepends=True))
    assert said == [f"--nnodes 2 --node_rank {rank} --master 127.0.0.1:29500\n" for rank in (0, 1)]


def test_srun_passes_on_the_output_and_exit_code(node: NodeProcess, tmp_path: Path) -> None:
    said = p2pctl("srun", "-n", "2", "sh", "-c", "echo task; exit 3", via=node, cwd=tmp_path)
    assert (said.code, said.out) == (3, "task\ntask\n")
    assert list(tmp_path.iterdir()) == []


def test_srun_forwards_piped_input_and_spreads_tasks_that_need_two_nodes(node: NodeProcess, tmp_path: Path) -> None:
    said = p2pctl(
        "srun", "-l", "-n2", "-c4", "sh", "-c", "echo $(cat) $SLURM_NODEID", via=node, cwd=tmp_path, stdin="in"
    )
    assert (said.code, sorted(said.out.splitlines())) == (DONE, ["0: in 0", "1: in 1"])


def test_job_has_the_submitters_environment_again_when_it_is_retried(node: NodeProcess, tmp_path: Path) -> None:
    """The job avoids the excluded node, and starts a step with ``p2pctl slurm srun``."""
    script = "p2pctl slurm srun -l printenv RUN SLURMD_NODENAME A_TOKEN"
    words = ("sbatch", "--wait", "--parsable", "-x", "n1", "-o", "log", "--open-mode=append", "--wrap", script)
    job = p2pctl(*words, via=node, cwd=tmp_path, RUN="private", A_TOKEN="t").out.split()[0]
    assert p2pctl("retry", job, via=node).code == DONE
    p2pctl("wait", job, via=node)
    assert re.findall(r"(?m)^0: (.*)", (tmp_path / "log").read_text()) == ["private", "n2"] * 2
    assert "private" not in str(p2pctl("job", job, "--json", via=node).json["slurm"])


def test_script_does_not_start_after_its_deadline(node: NodeProcess, tmp_path: Path) -> None:
    batch = {"script": "#!/bin/sh\necho ran", "variables": {"SLURM_JOB_CPUS_PER_NODE": "1"}, "start_by": 1}
    (tmp_path / "job.yaml").write_text(
        yaml.safe_dump({"command": ["p2p-batch", "a"], "slurm": batch, "max_attempts": 1})
    )
    said = p2pctl("submit", "--wait", "--file", "job.yaml", via=node, cwd=tmp_path)
    assert (said.code, said.out) == (1, "")
    assert "could not finish before its deadline" in said.err


def test_failed_script_is_not_retried(node: NodeProcess, tmp_path: Path) -> None:
    """As in Slurm, neither an exit code nor a time limit causes a retry."""
    for words, code in ((("--wrap", "exit 4"), 4), (("--time=0:01", "--wrap", "sleep 600"), 143)):
        said = p2pctl("sbatch", "--wait", "--parsable", *words, via=node, cwd=tmp_path)
        assert said.code == code, said.err
        assert p2pctl("job", said.out.split()[0], "--json", via=node).json["attempt"] == 1


def test_a_job_waits_for_another_and_is_cancelled_with_it(node: NodeProcess, tmp_path: Path) -> None:
    """The first job runs until it is cancelled by its number, which also cancels the second."""
    first = submit(node, tmp_path, "--wrap", "echo up; exec sleep 600")
    second = submit(node, tmp_path, f"--dependency=afterok:{first}", "--wrap", "true")
    third = submit(node, tmp_path, f"--dependency=afternotok:{first}", "--wrap", "echo cleared up")
    shown = p2pctl("squeue", "-h", "-o", "%i %R", "-j", f"{second},{third}", via=node).out
    assert sorted(shown.splitlines()) == [f"{second} (Dependency)", f"{third} (Dependency)"]
    assert p2pctl("scancel", first, via=node).code == DONE
    assert p2pctl("wait", second, via=node).out.endswith("cancelled\n")
    assert p2pctl("wait", third, via=node).code == DONE
    assert p2pctl("squeue", "-h", via=node).out.strip() == ""


def test_job_saves_its_work_on_a_signal_and_requeues_itself(node: NodeProcess, tmp_path: Path) -> None:
    """The script sends the signal itself, so that it arrives only after the trap is installed."""
    script = """trap 'echo saved; scontrol requeue $SLURM_JOB_ID; exit 0' USR1
        if [ -n "$SLURM_RESTART_COUNT" ]; then echo "going on"; exit; fi
        kill -USR1 $$
        while :; do sleep 0.1; done"""
    job = submit(node, tmp_path, "--time=5", "--signal=B:USR1@60", "--wrap", script)
    assert p2pctl("wait", job, via=node).code == DONE
    first, *_, last = (tmp_path / f"slurm-{job}.out").read_text().splitlines()
    assert (first, last) == ("saved", "going on")
    record = p2pctl("job", job, "--json", via=node).json
    assert not record["error"], "nothing was left behind"
    assert [record["slurm"][name] for name in ("signal", "signal_seconds", "signal_script")] == [10, 60, True]
