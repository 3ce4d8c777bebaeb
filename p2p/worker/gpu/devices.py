"""Data types for GPUs, their health, and their free memory. Does no I/O.

A `Reading` describes all GPUs at one moment. `Health` compares readings to decide which GPUs are not offered.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Annotated, Any, NamedTuple, TypeVar

from typing_extensions import TypedDict

from coordination.responses import says
from coordination.scheduling.fit import GpuOffer

K = TypeVar("K", bound=Hashable)

# Errors for which NVIDIA's catalogue (https://docs.nvidia.com/deploy/xid-errors/) may require a GPU reset or a reboot.
# Others, such as 13, 31 and 45, only require restarting the program, so a buggy job must not disable the GPU.
FATAL_XIDS: Mapping[int, str] = {
    46: "the GPU stopped processing",
    48: "an uncorrectable (double bit) ECC error",
    62: "its internal micro-controller halted",
    64: "a broken memory row could not be remapped",
    74: "an NVLink error",
    79: "it has fallen off the bus",
    95: "an uncontained memory error",
    109: "a context switch timed out",
    110: "a security fault",
    119: "its system processor (GSP) does not respond",
    120: "its system processor (GSP) failed",
    136: "link training failed",
    140: "an unrecovered ECC error",
    143: "it could not be initialised",
    155: "an NVLink error that its software found",
    156: "a part of it was retired",
    158: "a fatal timeout",
}
CONTAINED = 94  # a memory error that affects only the program that hit it
GONE = "NVML does not list it any more: lost off the bus"
MAX_HOLDERS = 16  # per GPU in a response
IDLE_BELOW = 5.0  # percent; a GPU below this counts as idle


class ProcessInfo(NamedTuple):
    """A process, with the mark of the job that started it, if any."""

    start: int  # clock ticks after boot; together with the pid this identifies a process
    session: int
    name: str = ""
    job: str | None = None
    attempt: int = 0
    directory: str = ""


class Holder(NamedTuple):
    """A process that holds GPU memory. Fields that NVML does not report are None. `process` is None if it has exited or
    is in another PID namespace."""

    pid: int
    memory_mb: int | None
    utilization: float | None = None
    process: ProcessInfo | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Gpu:
    """One GPU, or one MIG instance, at one moment. Memory is in MiB; `reserved_mb` is the driver's own. A field is None
    if NVML does not report it. `uncorrected` counts ECC errors since the last reset, `xids` are those new in this
    reading."""

    uuid: str
    model: str = ""
    memory_mb: int = 0
    reserved_mb: int = 0
    used_mb: int = 0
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
    xids: tuple[int, ...] = ()
    holders: tuple[Holder, ...] = ()
    fault: str | None = None  # why it cannot be used, as NVML reports it now
    why: str | None = None  # why it is not offered; None: it is healthy
    index: int | None = None  # its number on this machine, in the order of PCI addresses; a MIG instance has none

    @property
    def healthy(self) -> bool:
        return self.why is None

    @property
    def processes(self) -> int:
        return sum(holder.memory_mb != 0 for holder in self.holders)

    @property
    def uses_by_process(self) -> bool:
        """Whether NVML reports utilization per process."""
        return any(holder.utilization is not None for holder in self.holders)


@dataclass(frozen=True, slots=True, kw_only=True)
class Reading:
    """All GPUs of this node at one moment. `error` says why there is no reading, or why it cannot be trusted."""

    gpus: tuple[Gpu, ...] = ()
    driver: str | None = None
    cuda: str | None = None
    error: str | None = None
    sampled: bool = True  # False: before the first reading
    undivided: tuple[str, ...] = ()  # uuids of GPUs in MIG mode without instances, which are unusable

    def by_uuid(self, uuid: str) -> Gpu | None:
        return next((gpu for gpu in self.gpus if gpu.uuid == uuid), None)

    def all_unhealthy(self, why: str) -> Reading:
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


class Health:
    """Tracks GPU health across readings. Not thread-safe. A fatal Xid lasts until this node restarts, because a GPU
    reset requires all its users to exit, including this node."""

    def __init__(self) -> None:
        self._known: dict[str, Gpu] = {}
        self._uncorrected: dict[str, tuple[int, int]] = {}  # errors that do not count, and all at the last reading
        self._xids: dict[str, str] = {}
        self._contained: set[str] = set()  # GPUs that had such an error at the last reading

    def judge(self, reading: Reading) -> Reading:
        """Returns the reading with `why` filled in, plus the GPUs that have disappeared."""
        if reading.error is not None:
            known = (replace(gpu, holders=(), utilization=None) for gpu in self._known.values())
            return replace(reading, gpus=tuple(known)).all_unhealthy(reading.error)
        seen = {gpu.uuid for gpu in reading.gpus} | {gpu.parent for gpu in reading.gpus} | {*reading.undivided}
        checked = [replace(gpu, why=self._problem(gpu)) for gpu in reading.gpus]
        # A MIG instance disappears when the GPU is reconfigured, which is not a fault.
        gone = [gpu for uuid, gpu in self._known.items() if uuid not in seen and gpu.parent is None]
        checked += [replace(gpu, holders=(), utilization=None, why=GONE, fault=GONE) for gpu in gone]
        self._known = {gpu.uuid: gpu for gpu in checked}
        return replace(reading, gpus=tuple(checked))

    def _problem(self, gpu: Gpu) -> str | None:
        for number in gpu.xids:
            if number in FATAL_XIDS:
                self._xids.setdefault(gpu.uuid, f"Xid {number}: {FATAL_XIDS[number]}")
        errors = self._ecc_errors(gpu)
        if gpu.fault is not None:
            return gpu.fault
        if gpu.uuid in self._xids:
            return self._xids[gpu.uuid]
        if gpu.remap_failed:
            return "a broken memory row could not be remapped"
        if errors:
            return f"{errors} new uncorrected ECC error{'s' * (errors > 1)}"
        return None

    def _ecc_errors(self, gpu: Gpu) -> int:
        """The number of new uncorrected errors, excluding contained ones, which NVML may count one reading late."""
        contained = CONTAINED in gpu.xids or gpu.uuid in self._contained
        self._contained.discard(gpu.uuid)
        if CONTAINED in gpu.xids:
            self._contained.add(gpu.uuid)
        count = gpu.uncorrected
        if count is None:
            return 0
        baseline, previous = self._uncorrected.get(gpu.uuid, (count, count))
        if count < baseline:  # it was reset
            baseline = previous = count
        if contained:
            baseline += max(count - previous, 0)
        self._uncorrected[gpu.uuid] = baseline, count
        return count - baseline


def unattributed_mb(gpu: Gpu) -> int:
    """Used MiB that belong to no visible process, as with other PID namespaces, MIG instances or some drivers."""
    named = sum(holder.memory_mb or 0 for holder in gpu.holders if holder.process is not None)
    return max(gpu.used_mb - named, 0)


def free_mb(gpu: Gpu, grants: Mapping[K, int], owner: Callable[[Holder], K | None], *, before: int = 0) -> int:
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
    gpus: Iterable[Gpu], free: Callable[[Gpu], int], owner: Callable[[Holder], tuple[str, int] | None]
) -> dict[str, GpuUsage]:
    """The current use of each GPU, by uuid. `job` is null for a foreign process, and `name` for an invisible one."""

    def described(holder: Holder) -> GpuHolder:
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
