"""Translation of a batch script's options into a job request."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import pytest

from p2p.cli.slurm.exports import exported
from p2p.cli.slurm.options import parse
from p2p.cli.slurm.request import Request, request_of
from p2p.errors import Usage

NOW = datetime(2026, 1, 31, 12, tzinfo=UTC)


def asked(script: str, line: str = "") -> Request:
    given = [parse(words.split(), f"s:{number}")[0] for number, words in enumerate(script.split("\n"), 2)]
    return request_of([*given, parse(line.split())[0]], "s.sh", NOW)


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
        ("--gpus-per-task=1 --ntasks=3", "", {"gpus": 3, "cpus": 3}),
        ("--gpus=2 --cpus-per-gpu=6 --mem-per-cpu=1G", "", {"cpus": 12, "memory": "12288"}),
        ("--mem=64G", "", {"memory": "65536"}),
        ("--mem=64G", "--mem-per-cpu=500 -c4", {"memory": "2000"}),
        ("--mem-per-gpu=10G --gpus=2", "", {"memory": "20480"}),
        ("--mem=0", "", {"memory": None}),
        ("-p gpu,long", "", {"group": "gpu"}),
        ("-C a100&ib", "", {"label": ["a100=true", "ib=true"]}),
        ("--no-requeue", "", {"max-attempts": 1}),
        ("--no-requeue", "--requeue", {"max-attempts": None}),
        ("--exclusive", "", {"anti-affinity": "exclusive"}),
        ("--begin=now+1hour", "", {"not-before": str(int(NOW.timestamp()) + 3_600)}),
        ("-a 0-9%2", "-a 5", {"array": "5"}),
    ],
)
def test_options_become_flags_of_submit(script: str, line: str, flags: dict[str, Any]) -> None:
    found = asked(script, line).flags
    assert {name: found.get(name) for name in flags} == flags


def test_a_script_finds_its_size_in_variables() -> None:
    told = asked("--nodes=2 --ntasks-per-node=4 -c2 --mem=1G --gres=gpu:4 -p gpu\n--array=2-20:6").variables
    assert told == {
        "SLURM_JOB_NAME": "s.sh", "SLURM_JOB_PARTITION": "gpu", "SLURM_CPUS_PER_TASK": "2", "SLURM_CPUS_ON_NODE": "8",
        "SLURM_JOB_CPUS_PER_NODE": "8(x2)", "SLURM_NTASKS": "8", "SLURM_NPROCS": "8", "SLURM_NTASKS_PER_NODE": "4",
        "SLURM_TASKS_PER_NODE": "4(x2)", "SLURM_NNODES": "2", "SLURM_JOB_NUM_NODES": "2", "SLURM_GPUS": "8",
        "SLURM_GPUS_PER_NODE": "4", "SLURM_MEM_PER_NODE": "1024", "SLURM_ARRAY_TASK_COUNT": "4",
        "SLURM_ARRAY_TASK_MIN": "2", "SLURM_ARRAY_TASK_MAX": "20", "SLURM_ARRAY_TASK_STEP": "6",
    }  # fmt: skip


@pytest.mark.parametrize(
    ("script", "why"),
    [
        ("-N1\n--array=5-1", "s:3: --array: '5-1' has no members"),
        ("--time=soon", "s:2: --time: must be minutes"),
        ("--nodelist=a,b", "s:2: --nodelist: a job can name only one node"),
        ("--constraint=a|b", "s:2: --constraint: only a list of required labels"),
        ("--mem=much", "s:2: --mem: must be a size"),
    ],
)
def test_invalid_value_is_reported_with_its_line(script: str, why: str) -> None:
    with pytest.raises(Usage) as refused:
        asked(script)
    assert refused.value.sentence.startswith(why)


@pytest.mark.parametrize(
    ("export", "sent"),
    [
        (None, ["LR=0.1"]),
        ("ALL,STEPS=5", ["LR=0.1", "STEPS=5"]),
        ("NONE", []),
        ("LANG,LR=2", ["LANG=C", "LR=2"]),
        ("PATH", ["PATH=/bin"]),
    ],
)
def test_variables_that_the_script_reads_are_exported(export: str | None, sent: list[str]) -> None:
    here = {"LR": "0.1", "LANG": "C", "PATH": "/bin", "SECRET": "x", "SLURM_JOB_ID": "7"}
    assert exported(export, {"LR", "PATH", "SLURM_JOB_ID", "UNSET"}, here) == sent
