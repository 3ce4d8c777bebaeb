"""Steps share a job's resources without exceeding them."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from p2p.features.slurm.in_job import lists
from p2p.features.slurm.in_job.allocation import Impossible, NodeShare, StepAllocator, StepRequest
from p2p.features.slurm.in_job.srun_options import StepOptions

TOTAL = [NodeShare(node, cpus, (0, 1), 1000) for node, cpus in enumerate((4, 4, 2))]


def test_running_steps_never_share_a_cpu_or_gpu_and_none_waits_for_an_idle_job() -> None:
    rng, allocation, running, granted = random.Random(1), StepAllocator(TOTAL), {}, 0
    for step in range(2000):
        if running and rng.random() < 0.4:
            allocation.release(ended := rng.choice(list(running)))
            del running[ended]
        nodes = rng.randint(1, 3)
        gpus = {rng.choice(["gpus", "gpus_per_node", "gpus_per_task", "tasks_per_gpu"]): rng.randint(1, 2)}
        request = StepRequest(
            tasks=rng.randint(nodes, 4), nodes=nodes, most_nodes=nodes, exact=rng.random() < 0.8,
            cpus_per_task=rng.randint(1, 2), memory_mb=rng.choice([0, 600]), **rng.choice([gpus, {"gpus_per_node": 0}]),
        )  # fmt: skip
        try:
            shares = allocation.take(step, request)
        except Impossible:
            continue
        if shares is None:
            assert running
            continue
        running[step], granted = shares, granted + 1
        assert sum(share.tasks for share in shares) == request.tasks and len(shares) == nodes
        for whole in TOTAL:
            here = [share for held in running.values() for share in held if share.node == whole.node]
            assert sum(share.cpus for share in here) <= whole.cpus
            assert sum(share.memory_mb for share in here) <= whole.memory_mb
            assert set(Counter(gpu for share in here for gpu in share.gpus).values()) <= {1}
    assert granted > 300


@pytest.mark.parametrize(
    ("words", "tasks", "nodes"), [("", 4, 2), ("-N1", 2, 1), ("-n1", 1, 1), ("--ntasks-per-node=1", 2, 2)]
)
def test_the_jobs_task_count_is_only_a_default(words: str, tasks: int, nodes: int) -> None:
    options = StepOptions([*words.split(), "true"], {"SLURM_NTASKS": "4", "SLURM_JOB_NUM_NODES": "2"})
    request = options.request([["a"], ["b"]], [2, 2], 0, pytest.fail)
    assert (request.tasks, request.nodes) == (tasks, nodes)


@pytest.mark.parametrize("text", ["a[1-", "a[2-1]", "a[1-99999999]", "a[1-999][1-999]"])
def test_invalid_or_huge_host_lists_are_rejected(text: str) -> None:
    with pytest.raises(ValueError, match=r"brackets|range|at most"):
        lists.hosts(text)
