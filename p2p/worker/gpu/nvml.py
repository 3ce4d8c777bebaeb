"""Builds a `NodeGpuReading` of the GPUs from NVML's responses. A missing optional figure is never an error.

The responses come from `library`, or from a file of `recordings`.
"""

from __future__ import annotations

import platform
import re
from contextlib import suppress
from dataclasses import replace
from typing import Any, NamedTuple

from p2p.worker.gpu.devices import UNIDENTIFIED, GpuMemoryHolder, GpuReading, NodeGpuReading, Slot
from p2p.worker.gpu.library import FATAL_ERRORS, NO_PERMISSION, NOT_SUPPORTED, Nvml, NvmlAbsent, NvmlError

MIB = 1 << 20
IS_WSL = "microsoft" in platform.release().lower()  # Windows then uses GPU memory that no process accounts for
MAX_LINKS = 18  # NVML_NVLINK_MAX_LINKS
SWITCH = 2  # NVML_NVLINK_DEVICE_TYPE_SWITCH; all GPUs with links to a switch are peers
RECOVERY_ACTION = 230  # NVML_FI_DEV_GET_GPU_RECOVERY_ACTION, from driver 565 on
SEES_SEVERAL_MIG = 570  # the first driver under which a process sees several MIG instances
PART_OF_INSTANCE = re.compile(r"\bMIG \d+c\.")


class _Fixed(NamedTuple):
    """The properties that do not change while a GPU is present."""

    model: str
    bus: str
    numa_node: int
    is_numa_node: bool  # as on a GH200: the kernel manages its memory, and keeps freed pages and caches there
    remotes: frozenset[str]  # PCI addresses at the other ends of its NVLinks; "switch" for an NVSwitch


class NvmlReader:
    """Opens NVML on demand. Not thread-safe."""

    def __init__(self, nvml: Nvml) -> None:
        self._nvml = nvml
        self._is_open = False
        self._fixed: dict[str, _Fixed] = {}
        self._uuids: dict[int, str] = {}  # by index, since a lost GPU no longer reports its own
        self._since: dict[str, int] = {}  # time of the newest utilisation sample by GPU, microseconds
        self._watched: dict[str, Any] = {}

    def read(self) -> NodeGpuReading:
        """Never raises for an error of NVML."""
        try:
            if not self._is_open:
                self._nvml.open()
                self._is_open = True
            return self._read()
        except NvmlAbsent:
            return NodeGpuReading()
        except NvmlError as error:
            self.close()  # the next reading opens NVML again, which a reloaded driver needs
            return NodeGpuReading(error=f"NVML: {error}")

    def close(self) -> None:
        if self._is_open:
            self._is_open = False
            self._watched.clear()
            with suppress(NvmlError):  # a broken library counts as closed
                self._nvml.close()

    def _read(self) -> NodeGpuReading:
        call = self._nvml.call
        found: list[GpuReading] = []
        undivided: list[str] = []
        slots: list[Slot] = []
        for n in range(call("nvmlDeviceGetCount")):
            shifted = sum(gpu.parent is None and gpu.fault is None for gpu in found) < n
            try:
                handle = call("nvmlDeviceGetHandleByIndex", n)
                uuid = self._uuids[n] = call("nvmlDeviceGetUUID", handle)
                parts = self._device(uuid, handle)
                found += [part if part.parent else replace(part, index=n, shifted=shifted) for part in parts]
                undivided += [] if parts else [uuid]
                slots.append(Slot(uuid, self._fixed[uuid].model))
            except NvmlError as error:
                uuid = self._uuids.get(n, f"{UNIDENTIFIED}{n}")
                fixed = self._fixed.get(uuid)
                model = fixed.model if fixed is not None else "unknown"
                slots.append(Slot(uuid, fixed.model if fixed is not None else "", error.code == NO_PERMISSION))
                found.append(GpuReading(uuid=uuid, model=model, index=n, fault=f"NVML: {error}", fault_code=error.code))
        xids: dict[str, list[int]] = {}
        for uuid, number in self._nvml.xids(self._watched):
            xids.setdefault(uuid, []).append(number)
        cuda = self._optional("nvmlSystemGetCudaDriverVersion")
        driver = self._optional("nvmlSystemGetDriverVersion")
        return NodeGpuReading(
            gpus=tuple(
                replace(self._finish(gpu, tuple(xids.get(gpu.parent or gpu.uuid, ()))), alone=_is_alone(gpu, driver))
                for gpu in found
            ),
            driver=driver,
            cuda=f"{cuda // 1000}.{cuda % 1000 // 10}" if cuda is not None else None,
            undivided=tuple(undivided),
            slots=tuple(slots),
        )

    def _finish(self, gpu: GpuReading, xids: tuple[int, ...]) -> GpuReading:
        """Adds what is known only after all GPUs have been read."""
        fixed = self._fixed.get(gpu.uuid)
        links: tuple[str, ...] = ()
        if fixed is not None and fixed.remotes:
            links = tuple(
                uuid
                for uuid, other in sorted(self._fixed.items())
                if uuid != gpu.uuid
                and (other.bus in fixed.remotes or ("switch" in fixed.remotes and "switch" in other.remotes))
            )
        return replace(gpu, links=links, xids=xids)

    def _optional(self, name: str, *arguments: Any) -> Any:
        """Returns None if the figure is not available for this GPU, driver or user."""
        try:
            return self._nvml.call(name, *arguments)
        except NvmlError as error:
            if error.code in FATAL_ERRORS:
                raise
            return None

    def _first_optional(self, names: tuple[str, ...], *arguments: Any) -> Any:
        return next((value for name in names if (value := self._optional(name, *arguments)) is not None), None)

    # -- one GPU -----------------------------------------------------------------------------------------------------

    def _device(self, uuid: str, handle: Any) -> list[GpuReading]:
        """The GPU or, if it is divided, its MIG instances."""
        fixed = self._fixed.get(uuid) or self._fixed.setdefault(uuid, self._read_fixed(handle))
        self._watched.setdefault(uuid, handle)
        mode = self._optional("nvmlDeviceGetMigMode", handle)
        shared = self._shared(handle)
        if not mode or not mode[0]:
            whole = self._part(handle, fixed, uuid=uuid, model=fixed.model, **shared)
            return [self._with_use(whole, handle)]
        parts = []
        for n in range(self._optional("nvmlDeviceGetMaxMigDeviceCount", handle) or 0):
            part = self._optional("nvmlDeviceGetMigDeviceHandleByIndex", handle, n)
            if part is not None:
                name = str(self._nvml.call("nvmlDeviceGetUUID", part))
                model = str(self._optional("nvmlDeviceGetName", part) or f"{fixed.model} MIG")
                parts.append(self._part(part, fixed, uuid=name, model=model, parent=uuid, **shared))
        return parts

    def _read_fixed(self, handle: Any) -> _Fixed:
        pci = self._optional("nvmlDeviceGetPciInfo", handle)  # a Jetson Orin has no PCI address
        bus = str(pci["busId"]).lower() if pci is not None else ""
        return _Fixed(
            model=str(self._nvml.call("nvmlDeviceGetName", handle)),
            bus=bus,
            # nvmlDeviceGetNumaNodeId "only applies to platforms where the GPUs are NUMA nodes", each its own.
            numa_node=self._nvml.numa_node(bus) if bus else -1,
            is_numa_node=self._optional("nvmlDeviceGetNumaNodeId", handle) is not None,
            remotes=frozenset(self._remotes(handle)),
        )

    def _remotes(self, handle: Any) -> set[str]:
        found = set()
        for link in range(MAX_LINKS):
            active = self._optional("nvmlDeviceGetNvLinkState", handle, link)
            if active is None:
                break  # it has no (more) links
            if not active:
                continue
            if self._optional("nvmlDeviceGetNvLinkRemoteDeviceType", handle, link) == SWITCH:
                found.add("switch")
            elif (remote := self._optional("nvmlDeviceGetNvLinkRemotePciInfo", handle, link)) is not None:
                found.add(str(remote["busId"]).lower())
        return found

    def _shared(self, handle: Any) -> dict[str, Any]:
        """Figures that a GPU reports for itself and for its MIG instances."""
        remapped = self._optional("nvmlDeviceGetRemappedRows", handle)
        major_minor = self._optional("nvmlDeviceGetCudaComputeCapability", handle) or (0, 0)
        return {
            "compute_capability": "{}.{}".format(*major_minor),
            "temperature": self._optional("nvmlDeviceGetTemperature", handle, 0),
            # 1: uncorrected errors; 0: since the last reset
            "uncorrected": self._optional("nvmlDeviceGetTotalEccErrors", handle, 1, 0),
            "remap_failed": bool(remapped and remapped[3]),
            "recovery": self._optional("nvmlDeviceGetFieldValues", handle, RECOVERY_ACTION) or 0,
            "watts": self._watts("nvmlDeviceGetPowerUsage", handle),
            "limit_watts": self._watts("nvmlDeviceGetEnforcedPowerLimit", handle),
        }

    def _watts(self, name: str, handle: Any) -> float | None:
        milliwatts = self._optional(name, handle)
        return milliwatts / 1000 if milliwatts is not None else None

    def _part(self, handle: Any, fixed: _Fixed, **known: Any) -> GpuReading:
        memory = self._memory(handle, whole=known.get("parent") is None)
        reserved = memory.get("reserved", 0)
        is_unified = "unified" in memory or fixed.is_numa_node
        return GpuReading(
            memory_mb=memory["total"] // MIB,
            reserved_mb=reserved // MIB,
            used_mb=max(memory["total"] - memory["free"] - reserved, 0) // MIB,
            lends_memory=IS_WSL or is_unified,
            unified_mb=self._nvml.machine_memory()[0] // MIB if is_unified else 0,
            numa_node=fixed.numa_node,
            holders=self._holders(handle),
            **known,
        )

    def _memory(self, handle: Any, *, whole: bool) -> dict[str, int]:
        memory: dict[str, int] | None = self._optional("nvmlDeviceGetMemoryInfo_v2", handle)
        if memory is None:
            try:
                memory = self._nvml.call("nvmlDeviceGetMemoryInfo", handle)
            except NvmlError as error:
                if error.code != NOT_SUPPORTED or not whole:
                    raise
        if memory is not None and (memory["total"] or not whole):
            return memory
        # A GPU without memory of its own uses the machine's. On a GB10 (DGX Spark) NVML supports neither function.
        total, available = self._nvml.machine_memory()
        return {"total": total, "free": available, "unified": True}

    def _holders(self, handle: Any) -> tuple[GpuMemoryHolder, ...]:
        memory: dict[int, int | None] = {}
        computing: set[int] = set()
        drawing: set[int] = set()
        for kind in ("Compute", "Graphics", "MPSCompute"):
            base = f"nvmlDeviceGet{kind}RunningProcesses"
            for process in self._first_optional((base, f"{base}_v2"), handle) or ():
                used = process["usedGpuMemory"]
                before = memory.get(process["pid"])
                (drawing if kind == "Graphics" else computing).add(process["pid"])
                memory[process["pid"]] = max(used // MIB, before or 0) if used is not None else before
        return tuple(
            GpuMemoryHolder(
                pid, used, kind="compute" if pid not in drawing else "both" if pid in computing else "graphics"
            )
            for pid, used in sorted(memory.items())
        )

    def _with_use(self, gpu: GpuReading, handle: Any) -> GpuReading:
        """Adds the GPU's utilisation, and that of each process where NVML samples it."""
        rates = self._optional("nvmlDeviceGetUtilizationRates", handle)
        samples = self._optional("nvmlDeviceGetProcessUtilization", handle, self._since.get(gpu.uuid, 0)) or ()
        busy: dict[int, float] = {}
        for sample in samples:
            if not sample["pid"] or sample["smUtil"] > 100:
                continue  # some drivers fill the buffer with invalid entries (Syllo/nvtop#110)
            busy[sample["pid"]] = max(busy.get(sample["pid"], 0.0), float(sample["smUtil"]))
            self._since[gpu.uuid] = max(self._since.get(gpu.uuid, 0), sample["timeStamp"])
        known = {holder.pid: holder for holder in gpu.holders}
        if busy:
            known = {pid: holder._replace(utilization=busy.get(pid, 0.0)) for pid, holder in known.items()}
            known |= {pid: GpuMemoryHolder(pid, 0, use) for pid, use in busy.items() if pid not in known}
        return replace(
            gpu,
            utilization=float(rates["gpu"]) if rates is not None else None,
            holders=tuple(known[pid] for pid in sorted(known)),
        )


def _is_alone(gpu: GpuReading, driver: str | None) -> bool:
    """Whether a process that uses this GPU can use no other: "a single CUDA process can only enumerate a single MIG
    device", and from driver 570 on one part (``1c.3g.20gb``) of each instance (MIG User Guide, MIG Device Names)."""
    if gpu.parent is None:
        return False
    major = (driver or "").partition(".")[0]
    return not major.isdecimal() or int(major) < SEES_SEVERAL_MIG or PART_OF_INSTANCE.search(gpu.model) is not None
