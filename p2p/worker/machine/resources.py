"""Detects this node's CPUs, memory and disk, within its cgroup limits. ``--resources`` overrides what is detected.

GPUs are not read here, because a broken driver may block forever. `p2p.worker.gpu.sampler` calls `NodeResources.look`.
"""

from __future__ import annotations

import os
import platform
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Annotated, Any

import psutil
from pydantic import AfterValidator, BaseModel, BeforeValidator, ConfigDict, Field, model_validator

from config import typed
from config.access import with_home
from config.documents import Unreadable
from coordination.scheduling.fit import Offer
from p2p.system import disk_space
from p2p.worker.gpu.devices import GpuMemoryHolder, GpuReading, NodeGpuReading, ProcessInfo, Slot
from p2p.worker.gpu.library import Library
from p2p.worker.gpu.nvml import NvmlReader
from p2p.worker.gpu.recordings import ReplayedLibrary
from p2p.worker.gpu.selection import GpuSelection, declared_indexes
from p2p.worker.machine import cgroups

MIB = 1 << 20
MAX_MIB = 1 << 40  # sizes are sent to other nodes as 64-bit integers


class ResourcesError(Exception):
    """The resources file is invalid. The message names the file, line and field."""


def _each(value: Any) -> Any:
    if isinstance(value, int | str):
        raise ValueError("must be a list of GPUs, such as [{model: A100, memory_mb: 80G}]; [] offers none")
    return value


class _GpuFile(BaseModel):
    model_config = ConfigDict(extra="forbid")
    model: str
    memory_mb: int = Field(gt=0, le=MAX_MIB)
    compute_capability: Annotated[str, Field(pattern=r"^\d+\.\d+$")] = "0.0"
    uuid: str | None = None
    memory_used_mb: int = Field(0, ge=0, le=MAX_MIB, description="GPU memory that foreign processes use, in MiB")
    numa_node: int = Field(-1, ge=-1)
    nvlink: str | None = Field(None, description="name of a group of GPUs that are connected by NVLink")
    utilization: float | None = Field(
        None, ge=0, le=100, description="utilization in percent (default: not measurable)"
    )


class ResourcesFile(BaseModel):
    """The ``--resources`` file. Omitted fields are detected."""

    model_config = ConfigDict(extra="forbid")
    cpus: float | None = Field(None, gt=0)
    memory_mb: int | None = Field(None, gt=0, le=MAX_MIB)
    disk_mb: int | None = Field(None, gt=0, le=MAX_MIB)
    gpus: Annotated[list[_GpuFile], BeforeValidator(_each)] | None = None
    fixture: Annotated[Path, AfterValidator(with_home)] | None = Field(
        None, description="NVML recording to replay in place of the real GPUs, relative to this file"
    )
    only_gpus: list[Annotated[str, BeforeValidator(str)]] | None = Field(
        None, description="indexes or UUIDs of the GPUs to offer (default: those in the node's CUDA_VISIBLE_DEVICES)"
    )
    labels: dict[str, str] = Field(default_factory=dict)

    @model_validator(mode="after")
    def _gpus_once(self) -> ResourcesFile:
        if self.gpus is not None and self.fixture is not None:
            raise ValueError("fixture: cannot be combined with gpus; remove one of them")
        uuids = [_uuid(n, gpu) for n, gpu in enumerate(self.gpus or ())]
        twice = next((uuid for uuid in uuids if uuids.count(uuid) > 1), None)
        if twice is not None:
            raise ValueError(f"gpus: two of them have the uuid {twice}")
        return self


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeResources:
    """A node's resources other than GPUs. `look` reads the GPUs and may block, and `close` releases NVML."""

    cpus: float
    memory_mb: int
    disk_mb: int
    labels: dict[str, str] = field(default_factory=dict)
    arch: str = field(default_factory=platform.machine)
    look: Callable[[], NodeGpuReading] = NodeGpuReading
    close: Callable[[], None] = lambda: None
    has_driver: bool = False  # its GPUs are neither declared nor replayed

    def offer(self, node: str, gpus: NodeGpuReading) -> Offer:
        return Offer(
            node=node,
            cpus=self.cpus,
            memory_mb=self.memory_mb,
            disk_mb=self.disk_mb,
            gpus=gpus.offers(),
            labels=self.labels,
            arch=self.arch,
        )


def detect(data_dir: Path, override: Path | None) -> NodeResources:
    """Detects the machine's resources and applies the file. Blocks briefly. Raises ResourcesError."""
    file = _read(override) if override is not None else ResourcesFile()
    limits = cgroups.limits()
    found = NodeResources(
        cpus=file.cpus or _cpus(limits),
        memory_mb=file.memory_mb or _memory_mb(limits),
        disk_mb=file.disk_mb or disk_space.usage(data_dir, learned=False).free // MIB,
        labels=file.labels,
    )
    is_detected = file.gpus is None and file.fixture is None
    selection = GpuSelection(file.only_gpus, os.environ if is_detected else {})
    if file.gpus is not None or selection.is_empty:  # NVML may be broken for a process that was given no GPU
        reading = selection.of(_declared(file.gpus or []))
        return replace(found, look=lambda: reading)
    if file.fixture is not None:
        assert override is not None
        reader = NvmlReader(ReplayedLibrary(override.resolve().parent / file.fixture))
    else:
        reader = NvmlReader(Library())
    return replace(found, look=lambda: selection.of(reader.read()), close=reader.close, has_driver=is_detected)


def _declared(listed: list[_GpuFile]) -> NodeGpuReading:
    gpus = [_gpu(n, gpu, listed) for n, gpu in enumerate(listed)]
    if any(gpu.uuid is None for gpu in listed):  # CUDA can select such a GPU only by its index
        gpus = [replace(gpu, index=n) for gpu, n in zip(gpus, declared_indexes(len(gpus), os.environ), strict=True)]
    return NodeGpuReading(gpus=tuple(gpus), slots=tuple(Slot(gpu.uuid, gpu.model) for gpu in gpus))


def _uuid(n: int, gpu: _GpuFile) -> str:
    return gpu.uuid or f"GPU-{n}"


def _gpu(n: int, gpu: _GpuFile, all_gpus: list[_GpuFile]) -> GpuReading:
    peers = [(m, other) for m, other in enumerate(all_gpus) if m != n and gpu.nvlink and other.nvlink == gpu.nvlink]
    stranger = GpuMemoryHolder(0, gpu.memory_used_mb, None, ProcessInfo(0, 0, "a foreign process"), "declared")
    return GpuReading(
        uuid=_uuid(n, gpu),
        model=gpu.model,
        memory_mb=gpu.memory_mb,
        used_mb=gpu.memory_used_mb,
        compute_capability=gpu.compute_capability,
        numa_node=gpu.numa_node,
        links=tuple(_uuid(m, other) for m, other in peers),
        utilization=gpu.utilization,
        holders=(stranger,) if gpu.memory_used_mb else (),
    )


def _read(path: Path) -> ResourcesFile:
    try:
        return typed.read(path, ResourcesFile)[0]
    except OSError as error:
        raise ResourcesError(f"{path}: {error.strerror}") from None
    except Unreadable as error:
        raise ResourcesError(error.at(path)) from None


def _cpus(limits: cgroups.CgroupLimits) -> float:
    """The cores that this process may use: those of its affinity, or the quota of its cgroups if that is less."""
    count = float(len(os.sched_getaffinity(0))) if hasattr(os, "sched_getaffinity") else float(os.cpu_count() or 1)
    return count if limits.cpus is None else min(count, limits.cpus)


def _memory_mb(limits: cgroups.CgroupLimits) -> int:
    total = psutil.virtual_memory().total
    return int(total if limits.memory_bytes is None else min(total, limits.memory_bytes)) // MIB
