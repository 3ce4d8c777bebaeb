"""Data types for GPUs, their faults, and their free memory. Does no I/O.

A `NodeGpuReading` describes all GPUs at one moment. `health` compares readings to decide which GPUs are not offered.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Annotated, Any, Literal, NamedTuple, TypeVar

from typing_extensions import TypedDict

from coordination.responses import says
from coordination.scheduling.fit import GpuOffer

K = TypeVar("K", bound=Hashable)

UNIDENTIFIED = "GPU-at-index-"  # and its index: the name of a GPU that has never reported its uuid
MAX_HOLDERS = 16  # per GPU in a response
IDLE_BELOW = 5.0  # percent; a GPU below this counts as idle
MPS = "nvidia-cuda-mps"  # the name of its server, which the kernel cuts after 15 characters


class ProcessInfo(NamedTuple):
    """A process, with the mark of the job that started it, if any."""

    start: int  # clock ticks after boot; together with the pid this identifies a process
    session: int
    name: str = ""
    job: str | None = None
    attempt: int = 0
    directory: str = ""
    user: str = ""


class GpuMemoryHolder(NamedTuple):
    """A process that holds GPU memory. Fields that NVML does not report are None. `process` is None if it has exited or
    is in another PID namespace. `kind` is the type in nvidia-smi (C, G or C+G), unless the resources file declares the
    memory."""

    pid: int
    memory_mb: int | None
    utilization: float | None = None
    process: ProcessInfo | None = None
    kind: Literal["compute", "graphics", "both", "declared"] = "compute"


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuReading:
    """One GPU, or one MIG instance, at one moment. Memory is in MiB; `reserved_mb` is the driver's own. A field is None
    if NVML does not report it. `uncorrected` counts ECC errors since the last reset, `xids` are those new in this
    reading."""

    uuid: str
    model: str = ""
    memory_mb: int = 0
    reserved_mb: int = 0
    used_mb: int = 0
    lends_memory: bool = False  # `used_mb` includes what the operating system uses: unified or coherent memory, WSL2
    unified_mb: int = 0  # the size of the machine's memory, if that includes this GPU's
    compute_capability: str = "0.0"
    numa_node: int = -1
    links: tuple[str, ...] = ()  # uuids of its NVLink peers
    parent: str | None = None  # of a MIG instance: the GPU that it is a part of
    alone: bool = False  # a process that uses it can use no other GPU
    utilization: float | None = None  # percent
    temperature: int | None = None  # degrees Celsius
    watts: float | None = None  # the power draw; for a MIG instance, that of its whole GPU
    limit_watts: float | None = None
    uncorrected: int | None = None
    remap_failed: bool = False
    recovery: int = 0  # the nvmlDeviceGpuRecoveryAction_t that the driver asks for; 0: none
    xids: tuple[int, ...] = ()
    holders: tuple[GpuMemoryHolder, ...] = ()
    fault: str | None = None  # why it cannot be used, as NVML reports it now
    fault_code: int = 0  # the nvmlReturn_t of `fault`
    cuda_error: str | None = None  # why new processes cannot open it
    why: str | None = None  # why it is not offered; None: it is healthy
    index: int | None = None  # its number on this machine, in the order of PCI addresses; a MIG instance has none
    shifted: bool = False  # CUDA may number it differently: an earlier GPU is lost, inaccessible or in MIG mode

    @property
    def healthy(self) -> bool:
        return self.why is None

    @property
    def processes(self) -> int:
        return sum(holder.memory_mb != 0 for holder in self.holders)

    @property
    def uses_by_process(self) -> bool:
        """Whether NVML reports utilization per process."""
        return any(holder.utilization is not None for holder in self.holders) and not self.has_mps

    @property
    def has_mps(self) -> bool:
        """Whether an MPS server uses it. NVML attributes the utilization of all clients to that process."""
        return any(holder.process is not None and holder.process.name.startswith(MPS) for holder in self.holders)


class Fault(NamedTuple):
    """A fault that may affect the jobs on a GPU. What they computed after `healthy_at` (monotonic) may be garbage."""

    uuids: tuple[str, ...]  # of the GPU and its MIG instances
    message: str
    healthy_at: float
    is_fatal: bool  # no job can continue


class Slot(NamedTuple):
    """A whole GPU, whatever its state. `model` is empty if it has never responded."""

    uuid: str
    model: str
    is_denied: bool = False  # to this process, as by Slurm's cgroup; CUDA does not count such a GPU


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeGpuReading:
    """All GPUs of this node at one moment. `error` says why there is no reading, or why it cannot be trusted."""

    gpus: tuple[GpuReading, ...] = ()
    driver: str | None = None
    cuda: str | None = None
    error: str | None = None
    sampled: bool = True  # False: before the first reading
    undivided: tuple[str, ...] = ()  # uuids of GPUs in MIG mode without instances, which are unusable
    faults: tuple[Fault, ...] = ()  # fatal or recent
    unusable: str | None = None  # why new processes cannot use the GPUs, although running ones can
    cuda_warning: str | None = None  # why CUDA fails for the node, although it may work for a job
    slots: tuple[Slot, ...] = ()  # all GPUs of the machine, by index
    left_out: str | None = None  # how the node's CUDA_VISIBLE_DEVICES has narrowed `gpus`; it follows the node's name

    @property
    def unified_mb(self) -> int:
        return max((gpu.unified_mb for gpu in self.gpus), default=0)

    def by_uuid(self, uuid: str) -> GpuReading | None:
        return next((gpu for gpu in self.gpus if gpu.uuid == uuid), None)

    def fault_of(self, uuids: tuple[str, ...]) -> Fault | None:
        """The worst fault of these GPUs. One that was lost before this node started is listed without its uuid."""
        found = (
            fault
            for fault in self.faults
            for uuid in uuids
            if uuid in fault.uuids or (fault.uuids[0].startswith(UNIDENTIFIED) and self.by_uuid(uuid) is None)
        )
        return max(found, key=lambda fault: (fault.is_fatal, -fault.healthy_at), default=None)

    def why_unusable(self, uuids: tuple[str, ...]) -> str | None:
        """Why a new process cannot use these GPUs, although running ones can."""
        errors = (gpu.cuda_error for gpu in self.gpus if gpu.cuda_error and gpu.uuid in uuids)
        return self.unusable or next(errors, None)

    def all_unhealthy(self, why: str) -> NodeGpuReading:
        return replace(self, error=why, gpus=tuple(replace(gpu, why=gpu.why or why) for gpu in self.gpus))

    def offers(self) -> tuple[GpuOffer, ...]:
        """Each GPU as if no job ran on it. An unhealthy one has nothing free."""
        return tuple(
            GpuOffer(
                uuid=gpu.uuid,
                model=gpu.model,
                memory_mb=gpu.memory_mb,
                memory_free_mb=gpu.memory_mb - gpu.reserved_mb if gpu.healthy else 0,
                share_free=1.0 if gpu.healthy else 0.0,
                compute_capability=gpu.compute_capability,
                healthy=gpu.healthy,
                numa_node=gpu.numa_node,
                links=gpu.links,
                utilization=gpu.utilization,
                alone=gpu.alone,
                why=gpu.why or "",
            )
            for gpu in self.gpus
        )

    def described(self) -> list[GpuRecord]:
        """The facts that seldom change. Other nodes fetch them when their hash changes."""
        return [
            {
                "uuid": gpu.uuid,
                "model": gpu.model,
                "memory_mb": gpu.memory_mb,
                "compute_capability": gpu.compute_capability,
                "numa_node": gpu.numa_node,
                "links": list(gpu.links),
                "parent": gpu.parent,
                "healthy": gpu.healthy,
                "why": gpu.why,
            }
            for gpu in self.gpus
        ]


def unattributed_mb(gpu: GpuReading) -> int:
    """Used MiB that belong to no visible process, as with other PID namespaces, MIG instances or some drivers."""
    named = sum(holder.memory_mb or 0 for holder in gpu.holders if holder.process is not None)
    return max(gpu.used_mb - named, 0)


def free_mb(
    gpu: GpuReading, grants: Mapping[K, int], owner: Callable[[GpuMemoryHolder], K | None], *, before: int = 0
) -> int:
    """The MiB that another job could get. `grants` has the declared MiB of each job on this GPU.

    A job occupies what it declared or what it holds, whichever is more. Unattributed memory that appeared since the
    jobs started (`before` is the earlier amount) counts towards their unused grants. All other memory is foreign.
    """
    used = dict.fromkeys(grants, 0)
    strangers = 0
    for holder in gpu.holders:
        if holder.memory_mb is None or holder.process is None:
            continue
        job = owner(holder)
        if job is not None and job in used:
            used[job] += holder.memory_mb
        else:
            strangers += holder.memory_mb
    unattributed = unattributed_mb(gpu)
    unmet = sum(max(granted - used[job], 0) for job, granted in grants.items())
    strangers += unattributed - min(max(unattributed - before, 0), unmet)
    occupied = sum(max(granted, used[job]) for job, granted in grants.items()) + strangers
    return max(gpu.memory_mb - gpu.reserved_mb - occupied, 0)


class GpuHolder(TypedDict):
    """A process that holds GPU memory."""

    pid: int
    name: str | None
    memory_mb: int | None
    job: Annotated[str | None, says("the running job that owns the process, if any")]


class GpuFacts(TypedDict):
    uuid: str
    model: str
    memory_mb: int
    compute_capability: str
    numa_node: Annotated[int, says("-1 if unknown")]
    links: list[Any]
    parent: Annotated[str | None, says("for a MIG instance, the uuid of its GPU")]
    healthy: bool
    why: Annotated[str | None, says("why the GPU is unhealthy")]


class GpuUsage(TypedDict, total=False):
    free_mb: Annotated[int, says("memory available to a new job")]
    used_mb: int | None
    utilization: Annotated[float | None, says("percent")]
    temperature: Annotated[float | None, says("degrees Celsius")]
    processes: int | None
    holders: list[GpuHolder]


class GpuRecord(GpuFacts, GpuUsage):
    """A GPU. The live readings, from `free_mb` on, are only returned by the GPU's own node."""


def usage(
    gpus: Iterable[GpuReading],
    free: Callable[[GpuReading], int],
    owner: Callable[[GpuMemoryHolder], tuple[str, int] | None],
) -> dict[str, GpuUsage]:
    """The current use of each GPU, by uuid. `job` is null for a foreign process, and `name` for an invisible one."""

    def described(holder: GpuMemoryHolder) -> GpuHolder:
        job = owner(holder)
        name = holder.process.name if holder.process is not None else None
        return {"pid": holder.pid, "name": name, "memory_mb": holder.memory_mb, "job": job[0] if job else None}

    return {
        gpu.uuid: {
            "free_mb": free(gpu) if gpu.healthy else 0,
            "used_mb": gpu.used_mb,
            "utilization": gpu.utilization,
            "temperature": gpu.temperature,
            "processes": gpu.processes,
            "holders": [described(holder) for holder in gpu.holders if holder.memory_mb != 0][:MAX_HOLDERS],
        }
        for gpu in gpus
    }
