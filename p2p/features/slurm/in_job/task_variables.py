"""The environment of a step's tasks. Pure.

Slurm gives every task the environment of ``srun``, which suits nodes that are all alike. Here they may have different
users, folders and network interfaces. A task therefore gets its own node's environment, with the changes that the
script has made, and paths into the job's folder or the home directory lead to those of its node.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence

from p2p.features.slurm.in_job import lists
from p2p.features.slurm.in_job.allocation import NodeShare, in_turn
from p2p.features.slurm.in_job.srun_options import StepOptions
from p2p.worker.task_hosting.wire import Message

_NODE_OWNED = ("CUDA_VISIBLE_DEVICES", "P2P_GPU_INDEXES", "SLURM_GPUS_ON_NODE", "SLURM_STEP_GPUS")
_SHOWN = ("cpus-per-task", "ntasks-per-node", "gpus", "gpus-per-node", "gpus-per-task", "ntasks-per-gpu")


def translator(source: Message, target: Message) -> Callable[[str], str]:
    """Converts a text with the paths of one node (see `member.describe`) to one with those of another."""
    paths = [*zip(source["places"], target["places"], strict=True), (source["env"]["PATH"], target["env"]["PATH"])]
    pairs = {ours: theirs for ours, theirs in paths if len(ours) > 1 and theirs}
    pattern = re.compile(rf"(?<![\w./-])(?:{'|'.join(map(re.escape, sorted(pairs, key=len)[::-1]))})(?![\w.-])")
    return lambda text: pattern.sub(lambda match: pairs[match[0]], text)


def carried(env: Mapping[str, str], export: str | None, source: Message, target: Message) -> dict[str, str]:
    """The variables of ``srun`` on the node `source`, for tasks on `target`. `export` is the value of ``--export``."""
    ours, theirs, translate = source["env"], target["env"], translator(source, target)
    words = (export or "ALL").split(",")
    env = {**env} | {name: value for name, equals, value in (word.partition("=") for word in words) if equals}
    found = {name: value for name, value in theirs.items() if name in env or name not in ours}
    found |= {name: translate(value) for name, value in env.items() if ours.get(name) != value}
    if "ALL" not in map(str.upper, words):
        named = {word.partition("=")[0] for word in words}
        found = {name: value for name, value in found.items() if name in named or name.startswith(("SLURM_", "P2P_"))}
        found = {name: theirs[name] for name in ("PATH", "HOME") if name in theirs} | found
    job = {name: value for name, value in theirs.items() if name.startswith("SLURM_JOB")}
    return job | found


def task_ids(shares: Sequence[NodeShare], *, cyclic: bool) -> dict[int, list[int]]:
    """The numbers of the tasks on each node."""
    counts = {share.node: share.tasks for share in shares}
    order = in_turn(counts) if cyclic else (node for node, count in counts.items() for _ in range(count))
    ids: dict[int, list[int]] = {node: [] for node in counts}
    for task, node in enumerate(order):
        ids[node].append(task)
    return ids


def of_node(
    options: StepOptions, job: Message, step: int, shares: Sequence[NodeShare], share: NodeShare
) -> dict[str, str]:
    """The variables that the step's tasks on one node have in common."""
    tasks = str(sum(node_share.tasks for node_share in shares))
    per_node = lists.counts_text(node_share.tasks for node_share in shares)
    env = {
        "SLURM_STEP_ID": str(step),
        "SLURM_STEPID": str(step),
        "SLURM_STEP_NODELIST": ",".join(job["names"][node_share.node] for node_share in shares),
        "SLURM_STEP_NUM_NODES": str(len(shares)),
        "SLURM_STEP_NUM_TASKS": tasks,
        "SLURM_STEP_TASKS_PER_NODE": per_node,
        "SLURM_LAUNCH_NODE_IPADDR": job["nodes"][0]["env"]["MASTER_ADDR"],
        "SLURM_NODEID": str(shares.index(share)),
        "SLURM_CPUS_ON_NODE": str(share.cpus),
        "SLURMD_NODENAME": job["nodes"][share.node]["env"]["P2P_NODE_ID"],
        "P2P_CPUS": str(share.cpus),
    }
    if not options.is_set("preserve-env"):
        env |= {"SLURM_NTASKS": tasks, "SLURM_NPROCS": tasks, "SLURM_NNODES": str(len(shares))}
        env["SLURM_TASKS_PER_NODE"] = per_node
    if name := options.text("job-name"):
        env["SLURM_JOB_NAME"] = name
    return env | {
        f"SLURM_{name.upper().replace('-', '_')}": options.given[name] for name in options.given.keys() & _SHOWN
    }


def of_task(options: StepOptions, node: Message, share: NodeShare, ids: Sequence[int], local: int) -> dict[str, str]:
    """The variables of the task with this index on its node."""
    chosen, own = _bound_gpus(options, share, local), node["env"]
    devices, indexes = own.get("CUDA_VISIBLE_DEVICES", "").split(","), own.get("SLURM_JOB_GPUS", "").split(",")
    env = {
        "SLURM_PROCID": str(ids[local]),
        "SLURM_LOCALID": str(local),
        "SLURM_GTIDS": ",".join(map(str, ids)),
        "CUDA_VISIBLE_DEVICES": ",".join(devices[gpu] for gpu in chosen),
    }
    if chosen:
        listed = ",".join(indexes[gpu] for gpu in chosen)
        env |= {"SLURM_GPUS_ON_NODE": str(len(share.gpus)), "SLURM_STEP_GPUS": listed}
        env |= {"P2P_GPU_INDEXES": listed} if "P2P_GPU_INDEXES" in own else {}
        if devices[0].isdecimal() and "CUDA_DEVICE_ORDER" in own:  # without it, the indexes may select other GPUs
            env["CUDA_DEVICE_ORDER"] = own["CUDA_DEVICE_ORDER"]
    return env


def without_gpus(env: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in env.items() if name not in _NODE_OWNED}


def _bound_gpus(options: StepOptions, share: NodeShare, local: int) -> Sequence[int]:
    """Those of the step's GPUs on the node that a task sees."""
    if binding := (options.text("gpu-bind") or "").removeprefix("verbose").strip(","):
        if (chosen := _bind(binding, share.gpus, local)) is not None:
            return chosen
        options.warn("--gpu-bind is ignored: use none, closest, per_task:N, single:N or map_gpu with the step's GPUs")
    if per_task := options.text("gpus-per-task"):
        return _bind(f"per_task:{per_task.rpartition(':')[2]}", share.gpus, local) or share.gpus
    if per_gpu := options.text("ntasks-per-gpu"):
        return _bind(f"single:{per_gpu}", share.gpus, local) or share.gpus
    return share.gpus


def _bind(binding: str, gpus: Sequence[int], local: int) -> Sequence[int] | None:
    """The GPUs of a task for a value of ``--gpu-bind``, or None if the value is not supported."""
    method, _, value = binding.partition(":")
    if not gpus or method in ("none", "closest"):
        return gpus
    numbers = [int(word) for word in value.split(",") if word.isdecimal()]
    if method == "per_task" and numbers and numbers[0]:
        return [gpus[(local * numbers[0] + offset) % len(gpus)] for offset in range(min(numbers[0], len(gpus)))]
    if method == "single" and numbers and numbers[0]:
        return [gpus[local // numbers[0] % len(gpus)]]
    if method == "map_gpu" and len(numbers) == value.count(",") + 1 and max(numbers) < len(gpus):
        return [gpus[numbers[local % len(numbers)]]]
    return None


def of_rank(env: Mapping[str, str], job: Message, shares: Sequence[NodeShare], share: NodeShare) -> dict[str, str]:
    """PyTorch's variables for a task of a multi-node step, whose other variables are `env`. The script's own values
    take precedence. A step on one node gets none, because such steps are usually independent programs."""
    if len(shares) == 1:
        return {}
    ranks = {
        "RANK": env["SLURM_PROCID"],
        "LOCAL_RANK": env["SLURM_LOCALID"],
        "NODE_RANK": env["SLURM_NODEID"],
        "WORLD_SIZE": env["SLURM_STEP_NUM_TASKS"],
        "LOCAL_WORLD_SIZE": str(share.tasks),
    }
    found = {name: value for name, value in ranks.items() if name not in env}
    if env.get("MASTER_ADDR") == job["nodes"][0]["env"]["MASTER_ADDR"]:
        found["MASTER_ADDR"] = job["names"][shares[0].node]
    return found
