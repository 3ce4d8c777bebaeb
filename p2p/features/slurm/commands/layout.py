"""Works out a job's nodes, and the tasks, CPUs, GPUs and memory on each, from Slurm's options."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from config.units import mib
from p2p.features.slurm.commands.options import JobOptions
from p2p.features.slurm.in_job import values

MEMORY_OPTIONS = ("mem", "mem-per-cpu", "mem-per-gpu")


class NodeSize(NamedTuple):
    """The total resources of a node that may run the job."""

    cpus: float
    gpus: int
    memory_mb: int


Machines = Callable[[], Sequence[NodeSize]]  # a request to the cluster, which the smallest jobs do not need


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskLayout:
    """`tasks` and `cpus` have an item for each node. Every node reserves the first, which is the largest."""

    tasks: list[int]
    cpus: list[int]
    total_tasks: int | None  # None unless the options determine it
    gpus: int
    gpu_model: str | None
    memory_mb: int

    @property
    def nodes(self) -> int:
        return len(self.tasks)

    def fits(self, machine: NodeSize) -> bool:
        return self.cpus[0] <= machine.cpus and self.gpus <= machine.gpus and self.memory_mb <= machine.memory_mb


def layout_of(job: JobOptions, machines: Machines, notes: list[str]) -> TaskLayout:
    """Uses the fewest nodes on which the job fits, as Slurm does. Raises Usage."""
    least, most = _node_range(job, notes)
    layout = _on_nodes(job, least)
    if most > least:
        known = machines()
        wider = (_on_nodes(job, nodes) for nodes in range(least, min(most, len(known)) + 1))
        layout = next((candidate for candidate in wider if sum(map(candidate.fits, known)) >= candidate.nodes), layout)
    is_small = (layout.cpus, layout.gpus, layout.memory_mb) == ([1], 0, 0)
    if not is_small and (fitting := sum(map(layout.fits, machines()))) < layout.nodes:
        size = f"cpus={layout.cpus[0]} gpus={layout.gpus} memory={layout.memory_mb}M"
        notes.append(f"the job will wait for more nodes: it needs {layout.nodes} with {size}, and there are {fitting}")
    return _whole_nodes(job, layout, machines(), notes) if job.has("exclusive") else layout


def _node_range(job: JobOptions, notes: list[str]) -> tuple[int, int]:
    tasks, per_node = job.read("ntasks", values.whole), job.read("ntasks-per-node", values.whole)
    needed = values.share(tasks, per_node) if tasks and per_node else 1
    asked = job.read("nodes", _range)
    if asked is None:
        gpus = job.read("gpus", values.gpus) if "gpus" in _gpu_options(job) else None
        return needed, max(needed, tasks or (gpus.many if gpus else 1))
    least, most = asked
    if most < least:
        job.source_of("nodes").warn(f"--nodes: the maximum is ignored, because it is less than the minimum, {least}")
        most = least
    if needed > most:
        job.ignore("ntasks-per-node", f"{tasks} tasks do not fit on {most} nodes with {per_node} on each")
        needed = most
    if tasks and tasks < least:
        notes.append(f"--nodes is reduced from {least} to {tasks}, because each node needs a task")
    return min(max(least, needed), tasks or most), min(most, tasks or most)


def _range(text: str) -> tuple[int, int]:
    """The least and the most nodes. A range with a step, such as ``2-8:2``, means its minimum."""
    least, most = values.whole(text), text.strip().partition("-")[2]
    return least, int(most) if most.isascii() and most.isdigit() else least


def _on_nodes(job: JobOptions, nodes: int) -> TaskLayout:
    per_node, per_task = job.read("ntasks-per-node", values.whole), job.read("cpus-per-task", values.whole) or 1
    total = job.read("ntasks", values.whole) or (per_node * nodes if per_node else _tasks_for_gpus(job, nodes))
    spread = [(total or nodes) // nodes + (at < (total or nodes) % nodes) for at in range(nodes)]
    tasks = [per_node] * nodes if per_node else [max(many, 1) for many in spread]
    gpus, model = _gpus(job, nodes, tasks[0])
    if not gpus and (per_gpu := job.read_or_ignore("ntasks-per-gpu", values.whole)):
        if total is None:
            job.ignore("ntasks-per-gpu", "it needs a number of GPUs or of tasks; add --gpus or --ntasks")
        else:
            gpus = values.share(tasks[0], per_gpu)
    least = max(
        job.read_or_ignore("mincpus", values.whole) or 1, gpus * (job.read_or_ignore("cpus-per-gpu", values.whole) or 0)
    )
    cpus = [max(per_task * (1 if job.has("overcommit") else many), least) for many in tasks]
    return TaskLayout(
        tasks=tasks if total else [many // per_task for many in cpus],
        cpus=cpus,
        total_tasks=total,
        gpus=gpus,
        gpu_model=model if gpus else None,
        memory_mb=_memory(job, cpus[0], gpus),
    )


def _gpu_options(job: JobOptions) -> list[str]:
    return job.among("gpus-per-node", "gres", "gpus", "gpus-per-task")


def _tasks_for_gpus(job: JobOptions, nodes: int) -> int | None:
    """The number of tasks that follows from the number of GPUs, if any."""
    in_all = job.read("gpus", values.gpus) if "gpus" in _gpu_options(job) else None
    gpus = in_all.many if in_all else _gpus(job, nodes, 1)[0] * nodes
    if per_gpu := job.read_or_ignore("ntasks-per-gpu", values.whole):
        return gpus * per_gpu or None
    per_task = job.read("gpus-per-task", values.gpus)
    return (gpus // per_task.many or None) if in_all and per_task and per_task.many else None


def _gpus(job: JobOptions, nodes: int, tasks: int) -> tuple[int, str | None]:
    """The GPUs of a node with this many tasks, and their model. Of several options, the largest request wins."""
    found: list[tuple[int, str | None]] = []
    for name in _gpu_options(job):
        asked = _gres(job) if name == "gres" else job.read(name, values.gpus)
        if asked is not None:
            count = asked.many * (tasks if name == "gpus-per-task" else 1)
            found.append((values.share(count, nodes) if name == "gpus" else count, asked.model))
    return max((count for count, _ in found), default=0), next((model for _, model in found if model), None)


def _gres(job: JobOptions) -> values.GpuRequest | None:
    gpus, others = job.read("gres", values.gres) or (None, [])
    for other in others:
        why = "the only generic resource is gpu; use --tmp for disk space"
        job.source_of("gres").warn(f"--gres={other[:40]} is ignored: {why}")
    return gpus


def _memory(job: JobOptions, cpus: int, gpus: int) -> int:
    for name in job.among(*MEMORY_OPTIONS)[-1:]:
        return (job.read(name, mib) or 0) * {"mem": 1, "mem-per-cpu": cpus, "mem-per-gpu": gpus}[name]
    return 0


def _whole_nodes(job: JobOptions, layout: TaskLayout, machines: Sequence[NodeSize], notes: list[str]) -> TaskLayout:
    """Placement needs amounts, so an exclusive job requests all CPUs and GPUs of the smallest node that fits."""
    fitting = list(filter(layout.fits, machines))
    cpus = math.floor(min((node.cpus for node in fitting), default=layout.cpus[0]))
    if not fitting or any(node.cpus >= cpus + 1 for node in fitting):
        notes.append(f"--exclusive reserves {cpus} CPUs; a larger node may also run jobs that are not exclusive")
    per_task = job.read("cpus-per-task", values.whole) or 1
    return replace(
        layout,
        tasks=layout.tasks if layout.total_tasks else [cpus // per_task] * layout.nodes,
        cpus=[cpus] * layout.nodes,
        gpus=min((node.gpus for node in fitting), default=layout.gpus),
    )
