"""GPUs as this node sees them: their data types, which of them are healthy, and how much memory of each is free.

A `Reading` describes all GPUs at one moment; `Health` compares readings and decides which GPUs are not to be offered,
and why; `free_mb` computes what a further job could get. Nothing here does I/O: `p2p.worker.gpu.nvml` takes a reading,
`p2p.worker.gpu.sampler` decides when and on which thread, and `p2p.worker.gpu.accounting` assigns processes to jobs.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, NamedTuple, TypeVar

from coordination.scheduling.fit import GpuOffer

K = TypeVar("K", bound=Hashable)

# Errors whose "immediate action" in NVIDIA's catalogue (https://docs.nvidia.com/deploy/xid-errors/) is a reset of the
# GPU, a restart of the machine, or a workflow that may end with one. After any other, 13, 31 or 45 among them, only the
# program has to be started again: a job with a wild pointer must not take the GPU away from the others.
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
    119: "its system processor (GSP) does not answer",
    120: "its system processor (GSP) failed",
    136: "link training failed",
    140: "an unrecovered ECC error",
    143: "it could not be initialised",
    155: "an NVLink error that its software found",
    156: "a part of it was retired",
    158: "a fatal timeout",
}
CONTAINED = 94  # a memory error that harms only the program that met it
GONE = "NVML does not list it any more: lost off the bus"
MAX_HOLDERS = 16  # listed on a page
IDLE_BELOW = 5.0  # per cent; a GPU below it counts as idle


class ProcessInfo(NamedTuple):
    """A process as the kernel describes it, with the mark of the job that started it if it has one."""

    start: int  # clock ticks after boot; together with the pid this identifies a process
    session: int
    name: str = ""
    job: str | None = None
    attempt: int = 0
    directory: str = ""


class Holder(NamedTuple):
    """A process that holds memory of a GPU. A field is None if NVML does not report it; `process` is None for one that
    cannot be seen from here, because it has ended or lives in another PID namespace."""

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
    utilization: float | None = None  # per cent
    temperature: int | None = None  # degrees Celsius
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
        """How many processes hold some of its memory."""
        return sum(holder.memory_mb != 0 for holder in self.holders)

    @property
    def uses_by_process(self) -> bool:
        """Whether NVML reports the use of single processes."""
        return any(holder.utilization is not None for holder in self.holders)


@dataclass(frozen=True, slots=True, kw_only=True)
class Reading:
    """All GPUs of this node at one moment. `error` says why there is no reading, or why it cannot be trusted."""

    gpus: tuple[Gpu, ...] = ()
    driver: str | None = None
    cuda: str | None = None
    error: str | None = None
    sampled: bool = True  # False: before the first reading
    undivided: tuple[str, ...] = ()  # uuids of GPUs in MIG mode that have no instance: present, but nobody can use them

    def by_uuid(self, uuid: str) -> Gpu | None:
        return next((gpu for gpu in self.gpus if gpu.uuid == uuid), None)

    def all_unhealthy(self, why: str) -> Reading:
        """The same GPUs, none of them to be offered."""
        return replace(self, error=why, gpus=tuple(replace(gpu, why=gpu.why or why) for gpu in self.gpus))

    def offers(self) -> tuple[GpuOffer, ...]:
        """Each GPU as if none of our jobs ran on it. An unhealthy one has nothing free."""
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

    def described(self) -> list[dict[str, Any]]:
        """What seldom changes, as JSON. Other nodes fetch it when its hash changes."""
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
    """Decides over many readings which GPUs are healthy. Not thread-safe. A GPU that had a fatal Xid stays unhealthy
    for as long as this node runs: a reset needs every user of the GPU gone, and this node is one."""

    def __init__(self) -> None:
        self._known: dict[str, Gpu] = {}
        self._uncorrected: dict[str, tuple[int, int]] = {}  # errors that do not count, and all at the last reading
        self._xids: dict[str, str] = {}
        self._contained: set[str] = set()  # GPUs that had such an error at the last reading

    def judge(self, reading: Reading) -> Reading:
        """The same reading with `why` filled in, and with the GPUs that have disappeared since an earlier one."""
        if reading.error is not None:
            known = (replace(gpu, holders=(), utilization=None) for gpu in self._known.values())
            return replace(reading, gpus=tuple(known)).all_unhealthy(reading.error)
        seen = {gpu.uuid for gpu in reading.gpus} | {gpu.parent for gpu in reading.gpus} | {*reading.undivided}
        checked = [replace(gpu, why=self._problem(gpu)) for gpu in reading.gpus]
        # A MIG instance disappears when the GPU is reconfigured, which is no defect.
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
        """How many uncorrected errors count against the GPU. A contained one does not; it may be counted one reading
        later."""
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
    """MiB that NVML counts as used but assigns to no process that can be seen from here: it is one of another PID
    namespace or of a MIG instance, or the driver does not report it."""
    named = sum(holder.memory_mb or 0 for holder in gpu.holders if holder.process is not None)
    return max(gpu.used_mb - named, 0)


def free_mb(gpu: Gpu, grants: Mapping[K, int], owner: Callable[[Holder], K | None], *, before: int = 0) -> int:
    """MiB that a further job could get. `grants` are our running jobs on this GPU with what each declared (0: nothing).

    A job uses what it declared or what its processes hold, whichever is more, so that neither is counted twice. Memory
    of processes that belong to none of these jobs is a stranger's.

    Unattributed memory counts as our jobs' own, as far as it has appeared since they started (`before` is how much
    there was) and they have not used what they declared. The rest counts as a stranger's.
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


def usage(
    gpus: Iterable[Gpu], free: Callable[[Gpu], int], owner: Callable[[Holder], tuple[str, int] | None]
) -> dict[str, dict[str, Any]]:
    """What changes all the time, by uuid, for the node's own pages. `job` is null for a process of no running job, and
    `name` for a process that cannot be seen from here."""

    def described(holder: Holder) -> dict[str, Any]:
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
