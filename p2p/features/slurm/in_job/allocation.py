"""Divides the CPUs, GPUs and memory of a job among its steps, by Slurm's rules. Pure.

A step takes all of the job's CPUs on its nodes unless it is `exact`, and all of the GPUs there unless it asks for a
number. A step that does not fit waits for others to end. An `overlap` step neither waits nor makes others wait.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field


class Impossible(Exception):
    """The step would not fit even if no other were running."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StepRequest:
    """What a step asks for. Nodes are named by their position in the job."""

    tasks: int
    nodes: int
    most_nodes: int  # more than `nodes` are used only if the tasks need them
    required: Sequence[int] = ()
    excluded: Sequence[int] = ()
    tasks_per_node: int = 0  # at most; 0: any number
    cpus_per_task: int = 1
    exact: bool = False
    overlap: bool = False
    overcommit: bool = False  # tasks need no CPUs of their own
    gpus: int | None = None  # in all; at most one of these four is set
    gpus_per_node: int | None = None
    gpus_per_task: int | None = None
    tasks_per_gpu: int | None = None
    memory_mb: int = 0  # on each node


@dataclass(frozen=True, slots=True)
class NodeShare:
    """Resources on one node. GPUs are named by their position among the job's GPUs there."""

    node: int
    cpus: int
    gpus: tuple[int, ...] = ()
    memory_mb: int = 0
    tasks: int = 0


@dataclass(slots=True)
class StepAllocator:
    total: Sequence[NodeShare]
    _held: dict[int, list[NodeShare]] = field(default_factory=dict)  # by step

    def take(self, step: int, request: StepRequest) -> list[NodeShare] | None:
        """Gives the step its shares, or returns None if it has to wait. Raises Impossible."""
        alone = _place(request, self.total, self.total)
        if request.overlap:
            return alone
        try:
            self._held[step] = _place(request, self._free(), self.total)
        except Impossible:
            return None
        return self._held[step]

    def release(self, step: int) -> None:
        self._held.pop(step, None)

    def _free(self) -> list[NodeShare]:
        free = list(self.total)
        for used in itertools.chain.from_iterable(self._held.values()):
            left = free[used.node]
            gpus = tuple(gpu for gpu in left.gpus if gpu not in used.gpus)
            free[used.node] = NodeShare(used.node, left.cpus - used.cpus, gpus, left.memory_mb - used.memory_mb)
        return free


def _place(request: StepRequest, free: Sequence[NodeShare], total: Sequence[NodeShare]) -> list[NodeShare]:
    """Raises Impossible if the step does not fit into `free`."""
    allowed = [left for left in free if left.node not in request.excluded]
    if len(allowed) < request.nodes or set(request.required) & set(request.excluded):
        raise Impossible("Requested node configuration is not available")
    if request.memory_mb > max(left.memory_mb for left in allowed) and total[0].memory_mb:
        raise Impossible("Memory specification can not be satisfied")
    room = {left.node: _cpu_room(request, left, total[left.node]) for left in allowed}
    if _choose(request, room) is None:
        raise Impossible("More processors requested than permitted")
    room = {node: min(most, _gpu_room(request, free[node], total[node])) for node, most in room.items()}
    tasks = _choose(request, room)
    if tasks is None or (request.gpus or 0) > sum(len(free[node].gpus) for node in tasks):
        raise Impossible("Invalid generic resource (gres) specification")
    gpus = _gpu_counts(request, tasks, free)
    return [
        NodeShare(node, _cpus(request, many, free[node]), free[node].gpus[: gpus[node]], request.memory_mb, many)
        for node, many in tasks.items()
    ]


def _cpu_room(request: StepRequest, free: NodeShare, total: NodeShare) -> int:
    """How many tasks the node's CPUs and memory allow."""
    if free.cpus < (1 if request.exact else total.cpus) or (total.memory_mb and free.memory_mb < request.memory_mb):
        return 0
    most = request.tasks if request.overcommit else free.cpus // request.cpus_per_task
    return min(most, request.tasks_per_node or most)


def _gpu_room(request: StepRequest, free: NodeShare, total: NodeShare) -> int:
    """How many tasks the node's GPUs allow."""
    many = len(free.gpus)
    if request.gpus_per_task:
        return many // request.gpus_per_task
    if request.tasks_per_gpu:
        return many * request.tasks_per_gpu
    if request.gpus is not None:
        needed = min(request.gpus, 1) if request.most_nodes > 1 else request.gpus
    else:
        needed = len(total.gpus) if request.gpus_per_node is None else request.gpus_per_node
    return request.tasks if many >= needed else 0


def _choose(request: StepRequest, room: dict[int, int]) -> dict[int, int] | None:
    """The number of tasks on each chosen node. The first nodes are preferred, unless only larger ones suffice."""
    if not all(room[node] for node in request.required):
        return None
    others = [node for node, most in room.items() if most and node not in request.required]
    largest = sorted(others, key=lambda node: -room[node])
    for size in range(request.nodes, request.most_nodes + 1):
        for order in (others, largest):
            chosen = {node: room[node] for node in sorted([*request.required, *order][:size])}
            if len(chosen) == size and sum(chosen.values()) >= request.tasks:
                return _deal(request.tasks, chosen)
    return None


def _deal(count: int, room: dict[int, int]) -> dict[int, int]:
    """Deals `count` items to the nodes in turn, skipping those that are full."""
    dealt = dict.fromkeys(room, 0)
    for node in itertools.islice(in_turn(room), count):
        dealt[node] += 1
    return dealt


def in_turn(counts: dict[int, int]) -> Iterator[int]:
    """Yields each node as often as its count says, one round after another."""
    return (node for turn in range(max(counts.values())) for node, count in counts.items() if turn < count)


def _cpus(request: StepRequest, tasks: int, free: NodeShare) -> int:
    return min(tasks * request.cpus_per_task, free.cpus) if request.exact else free.cpus


def _gpu_counts(request: StepRequest, tasks: dict[int, int], free: Sequence[NodeShare]) -> dict[int, int]:
    if request.gpus is not None:
        return _deal(request.gpus, {node: len(free[node].gpus) for node in tasks})
    if request.gpus_per_task:
        return {node: many * request.gpus_per_task for node, many in tasks.items()}
    if request.tasks_per_gpu:
        return {node: math.ceil(many / request.tasks_per_gpu) for node, many in tasks.items()}
    return {node: len(free[node].gpus) if request.gpus_per_node is None else request.gpus_per_node for node in tasks}
