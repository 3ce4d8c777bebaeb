"""A job's needs, a node's free resources, and whether the job fits. Pure. `reasons` explains why it does not.

Quantities are integers (thousandths of a core, thousandths of a GPU's time, MiB), so that repeated allocation and
release accumulate no rounding error. Demands are rounded down like offers, so that three thirds fit into one.

`scoring` decides which of the fitting nodes is best, and `candidates` finds it without scanning every node. `planner`
decides the order of jobs, reservations and preemptions.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Any, Protocol
from weakref import WeakValueDictionary

from config import json_text
from coordination.jobs.features import CURRENT
from coordination.jobs.lane_caches import lane_cache
from coordination.jobs.names import model_pattern
from coordination.migrations import lanes

WHOLE = 1000  # thousandths of one GPU, and of one core
NO_END = 1 << 63  # later than any time plus any time limit
POOL_LABEL = "pool"  # the node label whose value is the name of the pool that started the node
ARCH_LABEL = "arch"  # the node label that defaults to its processor architecture
MAX_KNOWN_NEEDS = 32_768
MAX_ADMITTED = 4_096  # size of each node's cache for `admits`


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuOffer:
    """The free part of one GPU: memory in MiB, and `share_free` of its time, 0 to 1."""

    uuid: str
    model: str = ""
    memory_mb: int = 0
    memory_free_mb: int = 0
    share_free: float = 1.0
    compute_capability: str = "0.0"
    healthy: bool = True
    numa_node: int = -1  # -1: not known
    links: tuple[str, ...] = ()  # uuids of the GPUs that are connected to it by NVLink
    utilization: float | None = None  # 0..100 as measured; None: not measured
    alone: bool = False  # a process that uses it can use no other GPU (a MIG instance)
    occupied: str = ""  # who computes on it without having been given it; it then serves only fractional jobs
    why: str = ""  # why it is not healthy


@dataclass(frozen=True, slots=True, kw_only=True)
class Offer:
    """What one node has free now. CPUs are cores, memory and disk MiB."""

    node: str
    cpus: float = 0.0
    memory_mb: int = 0
    disk_mb: int = 0
    gpus: tuple[GpuOffer, ...] = ()
    labels: dict[str, str] = field(default_factory=dict)
    features: frozenset[str] = CURRENT  # see `coordination.jobs.features`
    arch: str = ""  # as `uname -m` prints it; "": not reported
    unified_mb: int = 0  # the size of the one memory that holds both its RAM and its GPUs' memory; 0: they are separate


Shape = dict[str, Any]
_DEFAULTS: Shape = {"cpus": 1.0, "memory_mb": 0, "disk_mb": 0, "gpus": 0, "gpu_memory_mb": 0, "gpu_share": 1.0}


def read_shape(requires: str) -> Shape:
    """The requirements of a shape from their canonical JSON, completed with the defaults of `Requires`."""
    return with_defaults(json_text.read(requires))


def with_defaults(requires: Mapping[str, Any]) -> Shape:
    """Requirements, with the defaults of `Requires` filled in."""
    return {**_DEFAULTS, **requires}


@dataclass(frozen=True, slots=True, weakref_slot=True, kw_only=True, eq=False)
class Need:
    """Compiled requirements. Needs are compared by identity, and `need_of` interns them.

    `avoid` and `gpu_memory_above_mb` are hints from failed attempts. They apply only while some node could satisfy them
    (see `Candidates`). `prefer` ranks one type of node first but excludes none. A service or a component must not
    wait for a busy node while another is free, so its `avoid` becomes `last_resort`. So does a node that was lost.

    `avoids_mig` excludes the MIG instances that `model` does not ask for, because NCCL cannot combine them. It applies
    in the same way as a hint.
    """

    cpu_milli: int = WHOLE
    memory_mb: int = 0
    disk_mb: int = 0
    gpus: int = 0
    share: int = WHOLE  # of each GPU, in thousandths
    gpu_memory_mb: int = 0  # of each GPU
    model: re.Pattern[str] | None = None
    capability: tuple[int, ...] = ()
    labels: tuple[tuple[str, str], ...] = ()
    not_labels: tuple[tuple[str, str], ...] = ()
    features: frozenset[str] = frozenset()  # that the node must have
    node: str | None = None
    not_nodes: frozenset[str] = frozenset()
    anti_affinity: str | None = None  # at most one running job with this value on a node
    job: str = ""  # this and the next two are for a component: the id of its job
    component: str = ""
    ports: tuple[int, ...] = ()  # that no other job with components may use on the node
    tags: tuple[str, ...] = ()  # what it adds to `PlannedNode.tags`
    nodes: int = 1  # the size of a gang; the other fields apply to each node
    routes: str = "prefer"  # between the members of a gang; see `gangs`
    prefer: str | None = None  # "gpus" or "memory"
    avoid: frozenset[str] = frozenset()
    last_resort: frozenset[str] = frozenset()  # nodes that rank behind all others
    gpu_memory_above_mb: int = 0
    avoids_mig: bool = False
    files: tuple[str, ...] = ()  # roots of large trees; nodes that have them are preferred
    shape: Shape = field(default_factory=dict)  # as it was written, for explanations

    @property
    def gpu_milli(self) -> int:
        """GPU time it takes of one node, in thousandths of a GPU."""
        return self.gpus * self.share

    @property
    def all_memory_mb(self) -> int:
        """The RAM and GPU memory that it requests of one node."""
        return self.memory_mb + self.gpus * self.gpu_memory_mb

    @property
    def has_hints(self) -> bool:
        """Whether it has fallbacks, see `without_hints`."""
        return bool(self.avoid or self.gpu_memory_above_mb or self.avoids_mig)


def compile_need(shape: Mapping[str, Any]) -> Need:
    """Compiles requirements that have been through `with_defaults`."""
    model, least = shape.get("gpu_model"), shape.get("min_compute_capability")
    job, component, ports = shape.get("part_of", ("", "", ()))
    failed_on, is_service = frozenset(shape.get("avoid", ())), bool(job) or "services" in shape.get("features", ())
    tags = (shape.get("anti_affinity"), *(f"port {port}{of}" for port in ports for of in ("", f" of {job}")))
    return Need(
        cpu_milli=_demand(shape["cpus"]),
        memory_mb=shape["memory_mb"],
        disk_mb=shape["disk_mb"],
        gpus=shape["gpus"],
        share=_demand(shape["gpu_share"]) if shape["gpus"] else WHOLE,
        gpu_memory_mb=shape["gpu_memory_mb"],
        model=model_pattern(model) if model is not None else None,
        capability=_version(least) if least is not None else (),
        labels=tuple(sorted(shape.get("labels", {}).items())),
        not_labels=tuple(sorted(shape.get("not_labels", {}).items())),
        features=frozenset(shape.get("features", ())),
        node=shape.get("node"),
        not_nodes=frozenset((*shape.get("not_nodes", ()), *shape.get("lacks_room", ()))),  # see `leader.restores`
        anti_affinity=shape.get("anti_affinity"),
        job=job,
        component=component,
        ports=tuple(ports),
        tags=tuple(filter(None, tags)),
        nodes=shape.get("nodes", 1),
        routes=shape.get("routes", "prefer"),
        prefer=shape.get("prefer"),
        avoid=frozenset() if is_service else failed_on,
        last_resort=frozenset(shape.get("last_resort", ())).union(failed_on if is_service else ()),
        gpu_memory_above_mb=shape.get("gpu_memory_above_mb", 0),
        avoids_mig=shape["gpus"] > 1,
        files=tuple(shape.get("files", ())),
        shape=dict(shape),
    )


_INTERNED = WeakValueDictionary[str, Need]()  # a need keeps its identity for as long as anything uses it


@lane_cache
def need_of(requires: str) -> Need:
    """The interned need of a lane's canonical JSON, ignoring its group, user, kind, time limit and secrets."""
    requirements = json_text.read(lanes.upgraded(requires))
    for key in ("lane", "user", "secrets"):
        requirements.pop(key, None)
    text = json_text.compact(requirements).decode()
    return _INTERNED.get(text) or _INTERNED.setdefault(text, compile_need(read_shape(text)))


@lane_cache
def without_hints(need: Need) -> tuple[Need, ...]:
    """The need, followed by fallbacks with progressively fewer hints from failed attempts, and then by the same
    with MIG instances."""
    variants = [need]
    if need.avoid or need.gpu_memory_above_mb:
        larger, elsewhere = replace(need, avoid=frozenset()), replace(need, gpu_memory_above_mb=0)
        variants += [larger, elsewhere, replace(larger, gpu_memory_above_mb=0)]
    if need.avoids_mig:
        variants += [replace(variant, avoids_mig=False) for variant in variants]
    return tuple(variants)


def _demand(value: float) -> int:
    return max(_down(value), 1) if value else 0


def _down(value: float) -> int:
    return math.floor(value * WHOLE + 1e-6)


@lru_cache(maxsize=1024)
def _version(text: str) -> tuple[int, ...]:
    return tuple(int(part) for part in text.split("."))


@dataclass(slots=True)
class PlannedGpu:
    """A GPU in the planner's accounting. `share` and `memory_mb` are the free amounts."""

    uuid: str
    model: str
    capability: tuple[int, ...]
    total_mb: int
    share: int
    memory_mb: int
    numa_node: int = -1
    links: tuple[str, ...] = ()
    alone: bool = False
    occupied: str = ""
    why: str = ""  # why it is not healthy; "" if it is

    def copy(self) -> PlannedGpu:
        return PlannedGpu(
            self.uuid,
            self.model,
            self.capability,
            self.total_mb,
            self.share,
            self.memory_mb,
            self.numa_node,
            self.links,
            self.alone,
            self.occupied,
            self.why,
        )


@dataclass(slots=True, eq=False)
class PlannedNode:
    """The total and free resources of a node. `take` and `give` change the free amounts.

    `tags` counts the running jobs by their `anti_affinity` and ports. `pool` is empty for the cluster's own nodes.
    `leaves_ms` is the monotonic time at which the node starts to leave (`wall_time`).
    """

    name: str
    cpu_milli: int
    memory_mb: int
    disk_mb: int
    gpus: list[PlannedGpu]
    labels: dict[str, str]
    total_cpu_milli: int
    total_memory_mb: int
    total_disk_mb: int
    tags: dict[str, int] = field(default_factory=dict)
    version: int = 0  # incremented whenever the free resources change; see `Candidates`
    _admitted: dict[Need, tuple[int, ...] | None] = field(default_factory=dict)
    _number: dict[str, int] = field(default_factory=dict)  # of each GPU, by uuid
    features: frozenset[str] = CURRENT
    pool: str = ""
    leaves_ms: int = NO_END
    arch: str = ""
    unified_mb: int = 0  # see `Offer`
    unified_taken_mb: int = 0

    @classmethod
    def of(cls, free: Offer, total: Offer | None = None) -> PlannedNode:
        """Builds a node from its free and total resources. `total` defaults to `free`."""
        total = total or free
        free_gpus = {gpu.uuid: gpu for gpu in free.gpus}
        gpus = []
        for gpu in sorted(total.gpus, key=lambda gpu: gpu.uuid):
            now = free_gpus.get(gpu.uuid)
            usable = now is not None and now.healthy and gpu.healthy
            gpus.append(
                PlannedGpu(
                    uuid=gpu.uuid,
                    model=gpu.model,
                    capability=_version(gpu.compute_capability),
                    total_mb=gpu.memory_mb,
                    share=min(_down(now.share_free), WHOLE) if now is not None and usable else 0,
                    memory_mb=now.memory_free_mb if now is not None and usable else 0,
                    numa_node=gpu.numa_node,
                    links=gpu.links,
                    alone=gpu.alone,
                    occupied=now.occupied if now is not None and usable else "",
                    why="" if usable or now is None else now.why or "see p2pctl nodes gpus",
                )
            )
        automatic_labels = {ARCH_LABEL: free.arch} if free.arch else {}
        return cls(
            name=free.node,
            cpu_milli=_down(free.cpus),
            memory_mb=free.memory_mb,
            disk_mb=free.disk_mb,
            gpus=gpus,
            labels=automatic_labels | free.labels,
            total_cpu_milli=_down(total.cpus),
            total_memory_mb=total.memory_mb,
            total_disk_mb=total.disk_mb,
            _number={gpu.uuid: n for n, gpu in enumerate(gpus)},
            features=free.features,
            arch=free.arch,
            unified_mb=total.unified_mb,
        )

    def same_kind(self, other: PlannedNode) -> bool:
        """Whether the two nodes differ only in their free resources."""
        return (
            self.labels == other.labels
            and self.features == other.features
            and self.pool == other.pool
            and self.arch == other.arch
            and self.unified_mb == other.unified_mb
            and (self.leaves_ms == NO_END) == (other.leaves_ms == NO_END)
            and self.total_cpu_milli == other.total_cpu_milli
            and self.total_memory_mb == other.total_memory_mb
            and len(self.gpus) == len(other.gpus)
            and all(
                (a.uuid, a.model, a.capability, a.total_mb, a.numa_node, a.links, a.alone)
                == (b.uuid, b.model, b.capability, b.total_mb, b.numa_node, b.links, b.alone)
                for a, b in zip(self.gpus, other.gpus, strict=True)
            )
        )

    def become(self, other: PlannedNode) -> None:
        """Copies the free resources from another node of the same kind."""
        self.cpu_milli, self.memory_mb, self.disk_mb = other.cpu_milli, other.memory_mb, other.disk_mb
        self.total_disk_mb, self.tags, self.leaves_ms = other.total_disk_mb, other.tags, other.leaves_ms
        self.unified_taken_mb = other.unified_taken_mb
        for mine, its in zip(self.gpus, other.gpus, strict=True):
            mine.share, mine.memory_mb, mine.occupied, mine.why = its.share, its.memory_mb, its.occupied, its.why
        self.version += 1

    def copy(self) -> PlannedNode:
        """A copy whose free part changes independently."""
        return PlannedNode(
            self.name,
            self.cpu_milli,
            self.memory_mb,
            self.disk_mb,
            [gpu.copy() for gpu in self.gpus],
            self.labels,
            self.total_cpu_milli,
            self.total_memory_mb,
            self.total_disk_mb,
            dict(self.tags),
            self.version,
            self._admitted,
            self._number,
            self.features,
            self.pool,
            self.leaves_ms,
            self.arch,
            self.unified_mb,
            self.unified_taken_mb,
        )

    # -- fitting -------------------------------------------------------------------------------------------------------

    def admits(self, need: Need) -> tuple[int, ...] | None:
        """The indexes of the GPUs that could serve this need on the idle node, or None if it can never fit."""
        if need.disk_mb > self.total_disk_mb:
            return None  # not cached, because other programs change the available disk space
        try:
            return self._admitted[need]
        except KeyError:
            if len(self._admitted) >= MAX_ADMITTED:
                self._admitted.clear()
            found = self._admitted[need] = self._admit(need)
            return found

    def forget_needs(self) -> None:
        self._admitted.clear()

    def _admit(self, need: Need) -> tuple[int, ...] | None:
        if need.cpu_milli > self.total_cpu_milli or need.memory_mb > self.total_memory_mb:
            return None
        if (need.node is not None and need.node != self.name) or self.name in need.not_nodes:
            return None
        if not need.features <= self.features:
            return None
        labels = self.labels
        if self.name in need.avoid or any(labels.get(name) != value for name, value in need.labels):
            return None
        if any(labels.get(name) == value for name, value in need.not_labels):
            return None
        if not need.gpus:
            return ()
        good = tuple(n for n, gpu in enumerate(self.gpus) if _may_serve(need, gpu))
        return good if len(good) >= need.gpus else None

    def fitting(self, need: Need) -> list[int] | None:
        """The indexes of the GPUs that can serve this need now (empty for a CPU job), or None if it does not fit."""
        if need.cpu_milli > self.cpu_milli or need.memory_mb > self.memory_mb or need.disk_mb > self.disk_mb:
            return None
        admitted = self.admits(need)
        if admitted is None or (need.anti_affinity is not None and self.tags.get(need.anti_affinity)):
            return None
        if need.ports and self.taken_ports(need):
            return None
        if self.unified_mb and self.lacks_unified_memory(need):
            return None
        wanted = need.gpus
        if not wanted:
            return []
        share, memory, gpus = need.share, need.gpu_memory_mb, self.gpus
        free = [n for n in admitted if gpus[n].share >= share and gpus[n].memory_mb >= memory]
        if share == WHOLE and len(free) >= wanted:
            free = [n for n in free if not gpus[n].occupied]
        return free if len(free) >= wanted else None

    def lacks_unified_memory(self, need: Need) -> bool:
        """A job whose two requests add up to more than the whole memory gets all of it."""
        return min(need.all_memory_mb, self.unified_mb) > self.unified_free_mb

    @property
    def unified_free_mb(self) -> int:
        return max(self.unified_mb - self.unified_taken_mb, 0)

    def taken_ports(self, need: Need) -> list[int]:
        """Those of a component's ports that another job uses here."""
        tags = self.tags
        return [port for port in need.ports if tags.get(f"port {port}", 0) > tags.get(f"port {port} of {need.job}", 0)]

    # -- allocation ----------------------------------------------------------------------------------------------------

    def take(self, need: Need, gpus: Iterable[int]) -> None:
        """Allocates the need on these GPUs."""
        self._move(need, gpus, -1)

    def give(self, need: Need, gpus: Iterable[int]) -> None:
        """The reverse of `take`."""
        self._move(need, gpus, 1)

    def _move(self, need: Need, gpus: Iterable[int], sign: int) -> None:
        self.cpu_milli += sign * need.cpu_milli
        self.memory_mb += sign * need.memory_mb
        self.disk_mb += sign * need.disk_mb
        if self.unified_mb:
            self.unified_taken_mb -= sign * need.all_memory_mb
        for n in gpus:
            gpu = self.gpus[n]
            gpu.share += sign * need.share
            gpu.memory_mb += sign * need.gpu_memory_mb
        for tag in need.tags:
            self.tags[tag] = self.tags.get(tag, 0) - sign
            if not self.tags[tag]:
                del self.tags[tag]
        self.version += 1

    def uuids(self, gpus: Iterable[int]) -> tuple[str, ...]:
        return tuple([self.gpus[n].uuid for n in gpus])

    def numbers(self, uuids: Iterable[str]) -> list[int]:
        """The indexes of these GPUs. Unknown uuids are skipped."""
        number = self._number
        return [number[uuid] for uuid in uuids if uuid in number]


def _may_serve(need: Need, gpu: PlannedGpu) -> bool:
    return (
        gpu.total_mb >= need.gpu_memory_mb
        and (not need.gpu_memory_above_mb or gpu.total_mb > need.gpu_memory_above_mb)
        and (need.model is None or need.model.search(gpu.model) is not None)
        and gpu.capability >= need.capability
        and (need.gpus == 1 or not gpu.alone)
        and may_combine(need, gpu)
    )


def may_combine(need: Need, gpu: PlannedGpu) -> bool:
    """Whether a job may get this GPU beside its others."""
    return not (need.avoids_mig and is_unasked_instance(gpu.model, need.model))


def is_unasked_instance(model: str, asked: re.Pattern[str] | None) -> bool:
    """Whether a GPU of this model is a MIG instance, although the job's `gpu_model` does not ask for one: by the word
    MIG, or by a profile that the name of the whole GPU does not match."""
    whole, is_instance, _ = model.partition(" MIG")
    return bool(is_instance) and (asked is None or ("mig" not in asked.pattern.lower() and bool(asked.search(whole))))


class Scoring(Protocol):
    """Assigns a cost to each fitting node, where lower is better. Costs of different epochs are not comparable."""

    @property
    def epoch(self) -> int: ...

    def cost(self, need: Need, node: PlannedNode, free: Sequence[int]) -> tuple[float, tuple[int, ...]]:
        """The cost of serving `need` on `node`, and the GPUs chosen from the indexes in `free`."""
        ...


def closest(node: PlannedNode, free: Sequence[int], wanted: int) -> tuple[int, ...]:
    """Chooses `wanted` free GPUs that share NVLink, or else a NUMA node. The smallest sufficient group is used, so that
    large groups stay intact. A job runs at the speed of its slowest link, which is why Slurm and the Kubernetes
    topology manager choose in the same way."""
    gpus = node.gpus
    if wanted >= len(free) or wanted <= 1 or not any(gpus[n].links or gpus[n].numa_node >= 0 for n in free):
        return tuple(free[:wanted])
    by_uuid = {gpus[n].uuid: n for n in free}
    links = {n: {by_uuid[uuid] for uuid in gpus[n].links if uuid in by_uuid} - {n} for n in free}
    # NVLink is not always a full mesh, so a group is one GPU followed by its direct neighbours.
    joined = [[n, *sorted(links[n])] for n in free]
    order = sorted(free, key=lambda n: (-len(links[n]), gpus[n].numa_node, n))  # else the largest groups come first
    beside = [[m for m in order if gpus[m].numa_node == gpus[n].numa_node] for n in free if gpus[n].numa_node >= 0]
    for groups in (joined, beside, [order]):
        enough = [group for group in groups if len(group) >= wanted]
        if enough:
            return tuple(sorted(min(enough, key=lambda group: (len(group), group))[:wanted]))
    raise AssertionError("there are enough free GPUs")


# -- offers, in the worker's accounting --------------------------------------------------------------------------------


def take(offer: Offer, shape: Mapping[str, Any], gpus: Sequence[str]) -> Offer:
    """What is left of an offer once this shape is placed on these GPUs."""
    taken = set(gpus)
    left = tuple(
        replace(
            gpu,
            share_free=gpu.share_free - shape["gpu_share"],
            memory_free_mb=gpu.memory_free_mb - shape["gpu_memory_mb"],
        )
        if gpu.uuid in taken
        else gpu
        for gpu in offer.gpus
    )
    return replace(
        offer,
        cpus=offer.cpus - shape["cpus"],
        memory_mb=offer.memory_mb - shape["memory_mb"],
        disk_mb=offer.disk_mb - shape["disk_mb"],
        gpus=left,
    )
