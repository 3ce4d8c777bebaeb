"""Translation of a batch script's options into a job request."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import pytest

from p2p.features.slurm.commands.exports import exported, words_of
from p2p.features.slurm.commands.layout import NodeSize
from p2p.features.slurm.commands.options import JobOptions, of_environment, parse
from p2p.features.slurm.commands.request import SlurmJobRequest, request_of
from p2p.system.errors import Usage

NOW = datetime(2026, 1, 31, 12, tzinfo=UTC)


def asked(script: str, line: str = "", **environ: str) -> SlurmJobRequest:
    given = [parse(words.split(), f"s:{number}")[0] for number, words in enumerate(script.split("\n"), 2)]
    job = JobOptions([*given, *of_environment(environ), parse(line.split())[0]])
    return request_of(job, "s.sh", NOW, lambda: [NodeSize(8, 2, 16_000)] * 2)


@pytest.mark.parametrize(
    ("script", "line", "flags"),
    [
        ("", "", {"cpus": 1, "name": "s.sh"}),
        ("--time=10", "", {"time-limit": "600"}),
        ("--time=10", "--time=0", {"time-limit": None}),
        ("--nodes=3 --ntasks-per-node=2 -c4", "", {"nodes": 3, "cpus": 8}),
        ("--ntasks=6 --ntasks-per-node=2", "", {"nodes": 3, "cpus": 2}),
        ("--ntasks=6", "", {"nodes": None, "cpus": 6}),
        ("--nodes=2 --ntasks=5", "", {"nodes": 2, "cpus": 3}),
        ("--gres=gpu:a100:2", "", {"gpus": 2, "gpu-model": "a100"}),
        ("--gres=gpu:2", "--gpus=1", {"gpus": 1}),
        ("--gres=gpu:4\n--gpus-per-task=1", "", {"gpus": 4}),
        ("--gpus=8 --nodes=2", "", {"gpus": 4}),
        ("--gpus-per-task=1 --ntasks=3", "-N1", {"gpus": 3, "cpus": 3}),
        ("--gpus=2 --cpus-per-gpu=6 --mem-per-cpu=1G", "-N1", {"cpus": 12, "memory": "12288"}),
        ("--mem=64G", "", {"memory": "65536"}),
        ("--mem=64G", "--mem-per-cpu=500 -c4", {"memory": "2000"}),
        ("--mem-per-gpu=10G --gpus=2", "-N1", {"memory": "20480"}),
        ("--mem=0", "", {"memory": None}),
        ("-p gpu,long", "", {"group": "gpu"}),
        ("-C a100&ib", "", {"label": ["a100=true", "ib=true"]}),
        ("--no-requeue", "", {"max-attempts": 1}),
        ("--no-requeue", "--requeue", {"max-attempts": None}),
        ("--exclusive", "", {"anti-affinity": "exclusive", "cpus": 8, "gpus": 2}),
        ("--ntasks=12", "", {"nodes": 2, "cpus": 6}),
        ("--ntasks=99", "", {"nodes": None, "cpus": 99}),
        ("--gpus=4", "", {"nodes": 2, "gpus": 2}),
        ("-N1-2 -n4 -c4", "", {"nodes": 2, "cpus": 8}),
        ("-n4 --ntasks-per-gpu=2", "", {"gpus": 2}),
        ("-x n[1-2],gpu", "", {"not-node": ["n1", "n2", "gpu"]}),
        ("--nice", "", {"priority": 43}),
        ("--nice=2000000000", "", {"priority": 31}),
        ("--priority=70 --nice=-1", "", {"priority": 71}),
        ("--begin=now+1hour", "", {"not-before": str(int(NOW.timestamp()) + 3_600)}),
        ("--gres=gpu:1,lscratch:100", "", {"gpus": 1}),
        ("-N1 -n5 --ntasks-per-node=2", "", {"nodes": None, "cpus": 5}),
        ("--nodes=2-8:2", "", {"nodes": 2}),
        ("-a 0-9%2", "-a 5", {"array": "5"}),
    ],
)
def test_options_become_flags_of_submit(script: str, line: str, flags: dict[str, Any]) -> None:
    found = asked(script, line).flags
    assert {name: found.get(name) for name in flags} == flags


@pytest.mark.parametrize(
    ("line", "cpus", "tasks", "others"),
    [  # as reported by Slurm 22.05
        ("", "1", "1", ""),
        ("-N2 -n3", "2,1", "2,1", "NTASKS=3"),
        ("-N2 -n1", "1", "1", "NTASKS=1"),
        ("-N2 -c2", "2(x2)", "1(x2)", "CPUS_PER_TASK=2"),
        ("-N2 --ntasks-per-node=2 -c2", "4(x2)", "2(x2)", "CPUS_PER_TASK=2 NTASKS=4 NTASKS_PER_NODE=2"),
        ("-n5 --ntasks-per-node=4", "4(x2)", "4(x2)", "NTASKS=5 NTASKS_PER_NODE=4"),
        ("--gpus=2 --ntasks-per-gpu=2", "4", "4", "GPUS=2 NTASKS=4 NTASKS_PER_GPU=2"),
        ("-N2 --gres=gpu:2 --ntasks-per-gpu=2", "4(x2)", "4(x2)", "NTASKS=8 NTASKS_PER_GPU=2"),
        ("--gpus=2 --gpus-per-task=1", "2", "2", "GPUS=2 GPUS_PER_TASK=1 NTASKS=2"),
        ("--gpus-per-node=2 --cpus-per-gpu=2", "4", "4", "CPUS_PER_GPU=2 GPUS_PER_NODE=2"),
        ("-n4 --gres=gpu:1 --cpus-per-gpu=2", "4", "4", "CPUS_PER_GPU=2 NTASKS=4"),
        ("-n4 -O --mem-per-cpu=100", "1", "4", "MEM_PER_CPU=100 NTASKS=4 OVERCOMMIT=1"),
        ("--mincpus=3 --mem=1G -m cyclic", "3", "3", "DISTRIBUTION=cyclic MEM_PER_NODE=1024"),
        ("--exclusive --mem=0 --export=ALL", "8", "8", ""),
        ("--export=NONE --open-mode=append", "1", "1", "EXPORT_ENV=NONE OPEN_MODE=a"),
    ],
)
def test_variables_are_set_only_when_slurm_sets_them(line: str, cpus: str, tasks: str, others: str) -> None:
    found = {name.removeprefix("SLURM_"): value for name, value in asked("", line).variables.items()}
    assert (found.pop("JOB_CPUS_PER_NODE"), found.pop("TASKS_PER_NODE")) == (cpus, tasks)
    assert found.pop("NPROCS", None) == found.get("NTASKS")
    assert found.pop("NNODES") == found.pop("JOB_NUM_NODES")
    assert (found.pop("JOB_NAME"), found.pop("JOB_PARTITION")) == ("s.sh", "default")
    assert " ".join(sorted(map("=".join, found.items()))) == others


def test_array_and_accounting_options_become_variables_without_a_warning() -> None:
    request = asked("--array=2-20:6 -A lab -q high --comment=c --wckey=w --export=ALL,KEY=private")
    assert request.notes == []
    assert request.variables.items() >= {
        "SLURM_ARRAY_TASK_COUNT": "4", "SLURM_ARRAY_TASK_MIN": "2", "SLURM_ARRAY_TASK_MAX": "20",
        "SLURM_ARRAY_TASK_STEP": "6", "SLURM_JOB_ACCOUNT": "lab", "SLURM_JOB_QOS": "high", "SLURM_JOB_COMMENT": "c",
        "SLURM_WCKEY": "w", "SLURM_EXPORT_ENV": "ALL,KEY",
    }.items()  # fmt: skip


def test_deadline_leaves_time_for_the_whole_time_limit() -> None:
    assert asked("--deadline=now+1hour --time=10").start_by == NOW.timestamp() + 3_000


def test_input_variables_override_the_script_but_not_the_command_line() -> None:
    environ = {"SBATCH_TIMELIMIT": "2", "SBATCH_JOB_NAME": "b", "SBATCH_MEM_PER_CPU": "5", "SBATCH_NO_REQUEUE": "1"}
    flags = asked("-t1 -Ja --mem=1G --requeue", "-Jc", **environ).flags
    assert [flags[name] for name in ("time-limit", "name", "memory", "max-attempts")] == ["120", "c", "5", 1]
    with pytest.raises(Usage, match="SBATCH_CONTAINER: --container"):
        asked("", SBATCH_CONTAINER="x")


@pytest.mark.parametrize(
    ("script", "why"),
    [
        ("-N1\n--array=5-1", "s:3: --array: '5-1' has no runs"),
        ("--time=soon", "s:2: --time: must be minutes"),
        ("--nodelist=a,b", "s:2: --nodelist: a job can name only one node"),
        ("--constraint=a|b", "s:2: --constraint: only a list of required labels"),
        ("--deadline=now+1hour -t 61", "s:2: --deadline: is earlier than"),
        ("--mem=much", "s:2: --mem: must be a size"),
    ],
)
def test_invalid_value_is_reported_with_its_line(script: str, why: str) -> None:
    with pytest.raises(Usage) as refused:
        asked(script)
    assert refused.value.sentence.startswith(why)


HERE = {
    "LR": "1",
    "PATH": "/bin",
    "HOME": "/h",
    "SLURM_JOB_ID": "7",
    "HF_TOKEN": "hf_x",
    "READ_TOKEN": "r",
    "X": "\udcff",
}


@pytest.mark.parametrize(
    ("export", "sent"),
    [
        (None, {"LR": "1", "PATH": "/bin", "READ_TOKEN": "r"}),
        ("all,LR=2,HF_TOKEN", {"LR": "2", "PATH": "/bin", "READ_TOKEN": "r", "HF_TOKEN": "hf_x"}),
        ("NONE", {}),
        ("HOME,UNSET,A='1,2',B=", {"HOME": "/h", "A": "1,2", "B": ""}),
    ],
)
def test_export_selects_the_variables(export: str | None, sent: dict[str, str]) -> None:
    assert exported(words_of(export), HERE, read_by_script={"READ_TOKEN", "HOME"}, shares_files=True).variables == sent


def test_variables_that_are_not_exported_are_named() -> None:
    found = exported(["ALL"], HERE, read_by_script=(), shares_files=False)
    assert found == ({"LR": "1"}, ["HF_TOKEN", "READ_TOKEN"], ["X"])


def test_a_job_does_not_export_its_secrets_or_the_settings_of_its_node() -> None:
    own = {"GLOO_SOCKET_IFNAME": "eth0", "UV_CACHE_DIR": "/c"}
    assert exported(["ALL"], own, read_by_script=(), shares_files=True).variables == own
    job = {"P2P_JOB_ID": "j", "P2P_SECRETS": "A=a", "A": "hidden", "COPY": "is hidden", "LOCAL_RANK": "0", **own}
    assert exported(["ALL"], job, read_by_script=(), shares_files=True) == ({}, ["A", "COPY"], [])


@pytest.mark.parametrize(("line", "warns"), [("--gres=gpu:2 -N2", False), ("--gres=gpu:3", True), ("-N3", True)])
def test_job_that_fits_no_present_nodes_gets_a_warning(line: str, warns: bool) -> None:
    assert any("will wait for more nodes" in note for note in asked("", line).notes) == warns
