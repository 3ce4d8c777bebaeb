"""Reads the GPUs through NVML (https://docs.nvidia.com/deploy/nvml-api/), or from a recording of it.

`NvmlReader` builds a `Reading` through the `Nvml` protocol, which `Library` implements with pynvml and `Recorded` with
a file. ``python -m p2p.worker.nvml > recording.json`` records this machine. A missing optional figure is never an
error. A broken driver can block any call forever, so only the thread of `p2p.worker.gpu.sampler` makes them.
"""

from __future__ import annotations

import ctypes
import json
import re
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple, Protocol

import psutil

from p2p.worker.gpu.devices import Gpu, Holder, Reading

MIB = 1 << 20
MAX_LINKS = 18  # NVML_NVLINK_MAX_LINKS
SWITCH = 2  # NVML_NVLINK_DEVICE_TYPE_SWITCH; all GPUs with links to a switch are peers
SEES_SEVERAL_MIG = 570  # the first driver under which a process sees several MIG instances
PART_OF_INSTANCE = re.compile(r"\bMIG \d+c\.")
MAX_EVENTS = 64  # per reading
HUNG_POLL_SECONDS = 0.05

# nvmlReturn_t
NOT_SUPPORTED, NOT_FOUND, FUNCTION_NOT_FOUND = 3, 6, 13
UNINITIALIZED, DRIVER_NOT_LOADED, TIMEOUT, IRQ_ISSUE, LIBRARY_NOT_FOUND = 1, 9, 10, 11, 12
GPU_IS_LOST, RESET_REQUIRED, LIB_RM_VERSION_MISMATCH = 15, 16, 18
# Errors that concern the whole GPU or the driver, whatever function was called. Any other code concerns that function
# alone, and there is no list of those: drivers under WSL2 return UNKNOWN (999) where others return NOT_SUPPORTED.
FATAL_ERRORS = {
    *(UNINITIALIZED, DRIVER_NOT_LOADED, TIMEOUT, IRQ_ISSUE, LIBRARY_NOT_FOUND),
    *(GPU_IS_LOST, RESET_REQUIRED, LIB_RM_VERSION_MISMATCH),
}


class NvmlAbsent(Exception):
    """There is no NVIDIA driver on this machine."""


class NvmlError(Exception):
    def __init__(self, code: int, text: str = "") -> None:
        super().__init__(text or f"NVML error {code}")
        self.code = code


class Nvml(Protocol):
    """`call` calls the NVML function of that name. It returns plain values (numbers, texts, dicts of fields, lists) and
    handles, and raises NvmlError."""

    def open(self) -> None:
        """Raises NvmlAbsent where there is no driver."""

    def close(self) -> None: ...
    def call(self, name: str, *arguments: Any) -> Any: ...

    def numa_node(self, bus: str) -> int:
        """The NUMA node of the device at this PCI address, as the kernel reports it; -1 if it has none."""

    def machine_memory(self) -> tuple[int, int]:
        """Bytes of the machine's own memory: in total, and available."""

    def xids(self, watched: dict[str, Any]) -> list[tuple[str, int]]:
        """(uuid, Xid) of the critical errors since the last call, of the GPUs `watched` (uuid -> handle)."""


class _Fixed(NamedTuple):
    """The properties that do not change while a GPU is present."""

    model: str
    compute_capability: str
    bus: str
    numa_node: int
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

    def read(self) -> Reading:
        """Never raises for an error of NVML."""
        try:
            if not self._is_open:
                self._nvml.open()
                self._is_open = True
            return self._read()
        except NvmlAbsent:
            return Reading()
        except NvmlError as error:
            self.close()  # the next reading opens NVML again, which a reloaded driver needs
            return Reading(error=f"NVML: {error}")

    def close(self) -> None:
        if self._is_open:
            self._is_open = False
            self._watched.clear()
            with suppress(NvmlError):  # a broken library counts as closed
                self._nvml.close()

    def _read(self) -> Reading:
        call = self._nvml.call
        found: list[Gpu] = []
        undivided: list[str] = []
        for n in range(call("nvmlDeviceGetCount")):
            try:
                handle = call("nvmlDeviceGetHandleByIndex", n)
                uuid = self._uuids[n] = call("nvmlDeviceGetUUID", handle)
                parts = [part if part.parent else replace(part, index=n) for part in self._device(uuid, handle)]
                found += parts
                undivided += [] if parts else [uuid]
            except NvmlError as error:
                uuid = self._uuids.get(n, f"GPU-at-index-{n}")
                fixed = self._fixed.get(uuid)
                model = fixed.model if fixed is not None else "unknown"
                found.append(Gpu(uuid=uuid, model=model, fault=f"NVML: {error}"))
        xids: dict[str, list[int]] = {}
        for uuid, number in self._nvml.xids(self._watched):
            xids.setdefault(uuid, []).append(number)
        cuda = self._optional("nvmlSystemGetCudaDriverVersion")
        driver = self._optional("nvmlSystemGetDriverVersion")
        return Reading(
            gpus=tuple(
                replace(self._finish(gpu, tuple(xids.get(gpu.parent or gpu.uuid, ()))), alone=_is_alone(gpu, driver))
                for gpu in found
            ),
            driver=driver,
            cuda=f"{cuda // 1000}.{cuda % 1000 // 10}" if cuda is not None else None,
            undivided=tuple(undivided),
        )

    def _finish(self, gpu: Gpu, xids: tuple[int, ...]) -> Gpu:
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

    def _device(self, uuid: str, handle: Any) -> list[Gpu]:
        """The GPU or, if it is divided, its MIG instances."""
        fixed = self._fixed.get(uuid) or self._fixed.setdefault(uuid, self._read_fixed(handle))
        self._watched.setdefault(uuid, handle)
        mode = self._optional("nvmlDeviceGetMigMode", handle)
        shared = self._shared(handle)
        if not mode or not mode[0]:
            whole = self._part(handle, uuid=uuid, model=fixed.model, numa_node=fixed.numa_node, **shared)
            return [self._with_use(whole, handle)]
        parts = []
        for n in range(self._optional("nvmlDeviceGetMaxMigDeviceCount", handle) or 0):
            part = self._optional("nvmlDeviceGetMigDeviceHandleByIndex", handle, n)
            if part is not None:
                name = str(self._nvml.call("nvmlDeviceGetUUID", part))
                model = str(self._optional("nvmlDeviceGetName", part) or f"{fixed.model} MIG")
                part_of = {"uuid": name, "model": model, "numa_node": fixed.numa_node, "parent": uuid}
                parts.append(self._part(part, **part_of, **shared))
        return parts

    def _read_fixed(self, handle: Any) -> _Fixed:
        bus = str(self._nvml.call("nvmlDeviceGetPciInfo", handle)["busId"]).lower()
        major_minor = self._optional("nvmlDeviceGetCudaComputeCapability", handle) or (0, 0)
        return _Fixed(
            model=str(self._nvml.call("nvmlDeviceGetName", handle)),
            compute_capability="{}.{}".format(*major_minor),
            bus=bus,
            # nvmlDeviceGetNumaNodeId "only applies to platforms where the GPUs are NUMA nodes", each its own.
            numa_node=self._nvml.numa_node(bus),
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
        }

    def _part(self, handle: Any, **known: Any) -> Gpu:
        memory = self._memory(handle, whole=known.get("parent") is None)
        reserved = memory.get("reserved", 0)
        return Gpu(
            memory_mb=memory["total"] // MIB,
            reserved_mb=reserved // MIB,
            used_mb=max(memory["total"] - memory["free"] - reserved, 0) // MIB,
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
        return {"total": total, "free": available}

    def _holders(self, handle: Any) -> tuple[Holder, ...]:
        memory: dict[int, int | None] = {}
        for kind in ("Compute", "Graphics", "MPSCompute"):
            base = f"nvmlDeviceGet{kind}RunningProcesses"
            for process in self._first_optional((base, f"{base}_v2"), handle) or ():
                used = process["usedGpuMemory"]
                before = memory.get(process["pid"])
                memory[process["pid"]] = max(used // MIB, before or 0) if used is not None else before
        return tuple(Holder(pid, used) for pid, used in sorted(memory.items()))

    def _with_use(self, gpu: Gpu, handle: Any) -> Gpu:
        """Adds the GPU's utilisation, and that of each process where NVML samples it."""
        rates = self._optional("nvmlDeviceGetUtilizationRates", handle)
        samples = self._optional("nvmlDeviceGetProcessUtilization", handle, self._since.get(gpu.uuid, 0)) or ()
        busy: dict[int, float] = {}
        for sample in samples:
            busy[sample["pid"]] = max(busy.get(sample["pid"], 0.0), float(min(sample["smUtil"], 100)))
            self._since[gpu.uuid] = max(self._since.get(gpu.uuid, 0), sample["timeStamp"])
        known = {holder.pid: holder for holder in gpu.holders}
        if busy:
            known = {pid: holder._replace(utilization=busy.get(pid, 0.0)) for pid, holder in known.items()}
            known |= {pid: Holder(pid, 0, use) for pid, use in busy.items() if pid not in known}
        return replace(
            gpu,
            utilization=float(rates["gpu"]) if rates is not None else None,
            holders=tuple(known[pid] for pid in sorted(known)),
        )


def _is_alone(gpu: Gpu, driver: str | None) -> bool:
    """Whether a process that uses this GPU can use no other: "a single CUDA process can only enumerate a single MIG
    device", and from driver 570 on one part (``1c.3g.20gb``) of each instance (MIG User Guide, MIG Device Names)."""
    if gpu.parent is None:
        return False
    major = (driver or "").partition(".")[0]
    return not major.isdecimal() or int(major) < SEES_SEVERAL_MIG or PART_OF_INSTANCE.search(gpu.model) is not None


# -- the library -------------------------------------------------------------------------------------------------------


class Library:
    def __init__(self) -> None:
        self._nvml: ModuleType | None = None
        self._events: Any = None
        self._registered: dict[int, str] = {}  # the handle's address -> uuid, since a lost GPU does not report its own

    def open(self) -> None:
        import pynvml

        self._nvml = pynvml
        try:
            pynvml.nvmlInit()
        except pynvml.NVMLError_LibraryNotFound:
            raise NvmlAbsent from None
        except pynvml.NVMLError as error:
            raise NvmlError(error.value, str(error)) from None

    def close(self) -> None:
        if self._events is not None:
            self.call("nvmlEventSetFree", self._events)
            self._events = None
        self._registered.clear()
        self.call("nvmlShutdown")

    def call(self, name: str, *arguments: Any) -> Any:
        assert self._nvml is not None, "open it first"
        if name == "nvmlDeviceGetMemoryInfo_v2":
            name, arguments = "nvmlDeviceGetMemoryInfo", (*arguments, self._nvml.nvmlMemory_v2)
        function = getattr(self._nvml, name, None)
        if function is None:
            raise NvmlError(FUNCTION_NOT_FOUND, f"this pynvml has no {name}")
        try:
            return _plain(function(*arguments))
        except self._nvml.NVMLError as error:
            raise NvmlError(error.value, str(error)) from None
        except self._nvml.NVMLLibraryMismatchError as error:  # the driver is older than this function
            raise NvmlError(FUNCTION_NOT_FOUND, str(error)) from None

    def numa_node(self, bus: str) -> int:
        domain, _, rest = bus.partition(":")  # NVML writes the domain with eight digits, the kernel with four
        try:
            return int(Path(f"/sys/bus/pci/devices/{domain[-4:]}:{rest}/numa_node").read_text())
        except (OSError, ValueError):
            return -1

    def machine_memory(self) -> tuple[int, int]:
        memory = psutil.virtual_memory()
        return memory.total, memory.available

    def xids(self, watched: dict[str, Any]) -> list[tuple[str, int]]:
        assert self._nvml is not None, "open it first"
        critical = int(self._nvml.nvmlEventTypeXidCriticalError)
        try:
            self._register(watched, critical)
        except NvmlError:
            return []  # not on this GPU, or not for this user
        found: list[tuple[str, int]] = []
        while self._events is not None and len(found) < MAX_EVENTS:
            try:
                event = self._nvml.nvmlEventSetWait_v2(self._events, 0)
            except self._nvml.NVMLError:
                break  # NVML_ERROR_TIMEOUT: there are no more events. Other calls show a lost GPU
            uuid = self._registered.get(_address(event.device))
            if uuid is not None and event.eventType & critical:
                found.append((uuid, int(event.eventData)))
        return found

    def _register(self, watched: dict[str, Any], critical: int) -> None:
        missing = {uuid: handle for uuid, handle in watched.items() if uuid not in self._registered.values()}
        for uuid, handle in missing.items():
            self._registered[_address(handle)] = uuid
            if not self.call("nvmlDeviceGetSupportedEventTypes", handle) & critical:
                continue
            if self._events is None:
                self._events = self.call("nvmlEventSetCreate")
            self.call("nvmlDeviceRegisterEvents", handle, critical, self._events)


def _address(handle: Any) -> int:
    return ctypes.cast(handle, ctypes.c_void_p).value or 0


def _plain(value: Any) -> Any:
    """Converts pynvml's structures and bytes to dicts and strings. Handles are unchanged."""
    if isinstance(value, bytes):
        return value.decode(errors="replace")
    if isinstance(value, list | tuple):
        return [_plain(item) for item in value]
    if isinstance(value, ctypes.Structure):
        return {field[0]: _plain(getattr(value, field[0])) for field in value._fields_}
    if type(value).__name__ == "nvmlFriendlyObject":
        return {name: _plain(item) for name, item in vars(value).items()}
    return value


# -- recordings --------------------------------------------------------------------------------------------------------


class Recorded:
    """Replays a recording in place of the library.

    The file is a JSON object of return values by function name, with each GPU under ``devices`` and its MIG instances
    under ``mig``. A key may include further arguments, as in ``nvmlDeviceGetNvLinkState(0)``. ``{"error": 15}`` raises
    that nvmlReturn_t, and a missing function is unsupported. Each of a GPU's ``xids`` is reported once. ``numa_node``
    and ``machine_memory`` replace the kernel's values. The file is reloaded when it changes, and every call blocks
    while it contains ``"hangs": true``.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._stamp: tuple[int, int] | None = None
        self._body: dict[str, Any] = {}
        self._reported: dict[str, int] = {}

    def open(self) -> None:
        self._refresh()

    def close(self) -> None: ...

    def call(self, name: str, *arguments: Any) -> Any:
        self._refresh()
        while self._body.get("hangs"):
            time.sleep(HUNG_POLL_SECONDS)
            self._refresh()
        if name == "nvmlDeviceGetCount":
            return _answer(self._body.get(name, len(self._devices)), name)
        if name == "nvmlDeviceGetHandleByIndex":
            device = self._devices[arguments[0]]
            _answer(device.get(name, 0), name)
            return device
        if name == "nvmlDeviceGetMigDeviceHandleByIndex":
            device, n = arguments
            parts = device.get("mig", [])
            if n >= len(parts):
                raise NvmlError(NOT_FOUND, "Not Found")
            return parts[n]
        where = self._body
        if arguments and isinstance(arguments[0], dict):
            where, arguments = arguments[0], arguments[1:]
        exact = f"{name}({','.join(map(str, arguments))})"
        return _answer(where.get(exact, where.get(name, {"error": NOT_SUPPORTED})), name)

    @property
    def _devices(self) -> list[dict[str, Any]]:
        devices: list[dict[str, Any]] = self._body.get("devices", [])
        return devices

    def numa_node(self, bus: str) -> int:
        by_bus = {str(_fields(device, "nvmlDeviceGetPciInfo").get("busId")).lower(): device for device in self._devices}
        return int(by_bus.get(bus, {}).get("numa_node", -1))

    def machine_memory(self) -> tuple[int, int]:
        total, available = self._body.get("machine_memory", (0, 0))
        return int(total), int(available)

    def xids(self, watched: dict[str, Any]) -> list[tuple[str, int]]:
        found = []
        for device in self._devices:
            uuid, numbers = str(device.get("nvmlDeviceGetUUID")), device.get("xids", [])
            found += [(uuid, number) for number in numbers[self._reported.get(uuid, 0) :] if uuid in watched]
            self._reported[uuid] = len(numbers)
        return found

    def _refresh(self) -> None:
        try:
            stat = self._path.stat()
            if (stamp := (stat.st_mtime_ns, stat.st_ino)) != self._stamp:
                body = json.loads(self._path.read_text(encoding="utf-8"))
                if not isinstance(body, dict):
                    raise ValueError("it is not a JSON object")
                self._body, self._stamp = body, stamp
        except (OSError, ValueError) as error:
            raise NvmlError(999, f"the recording {self._path} cannot be read: {error}") from None


def _answer(value: Any, name: str) -> Any:
    if isinstance(value, dict) and "error" in value:
        raise NvmlError(value["error"], value.get("text") or f"{name}: error {value['error']}")
    return value


def _fields(device: dict[str, Any], name: str) -> dict[str, Any]:
    value = device.get(name)
    return value if isinstance(value, dict) else {}


class _RecordedHandle(NamedTuple):
    handle: Any
    notes: dict[str, Any]


class Recorder:
    """Forwards every call to the library, and records the result. Its caller opens and closes the library."""

    def __init__(self, nvml: Nvml) -> None:
        self._nvml = nvml
        self.body: dict[str, Any] = {"devices": []}

    def open(self) -> None: ...
    def close(self) -> None: ...

    def call(self, name: str, *arguments: Any) -> Any:
        recorded = arguments[0] if arguments and isinstance(arguments[0], _RecordedHandle) else None
        notes = recorded.notes if recorded is not None else self.body
        forwarded = (recorded.handle, *arguments[1:]) if recorded is not None else arguments
        own = forwarded[1:] if recorded is not None else forwarded
        key = f"{name}({','.join(map(str, own))})" if own and "ProcessUtil" not in name else name
        try:
            answer = self._nvml.call(name, *forwarded)
        except NvmlError as error:
            if "Handle" not in name:
                notes[key] = {"error": error.code, "text": str(error)}
            raise
        if name in ("nvmlDeviceGetHandleByIndex", "nvmlDeviceGetMigDeviceHandleByIndex"):
            within = notes["devices"] if recorded is None else notes.setdefault("mig", [])
            within.append({})
            return _RecordedHandle(answer, within[-1])
        notes[key] = answer
        return answer

    def numa_node(self, bus: str) -> int:
        node = self._nvml.numa_node(bus)
        for device in self.body["devices"]:
            if str(_fields(device, "nvmlDeviceGetPciInfo").get("busId")).lower() == bus:
                device["numa_node"] = node
        return node

    def machine_memory(self) -> tuple[int, int]:
        self.body["machine_memory"] = memory = self._nvml.machine_memory()
        return memory

    def xids(self, watched: dict[str, Any]) -> list[tuple[str, int]]:
        return self._nvml.xids({uuid: recorded.handle for uuid, recorded in watched.items()})


def record(nvml: Nvml) -> dict[str, Any]:
    """One reading of this machine, in the format that `Recorded` replays. Raises NvmlAbsent or NvmlError."""
    recorder = Recorder(nvml)
    nvml.open()
    try:
        reading = NvmlReader(recorder).read()
        if reading.error is not None:
            raise NvmlError(999, reading.error)
    finally:
        nvml.close()
    return recorder.body


def main(write: Callable[[str], Any] = sys.stdout.write) -> int:
    try:
        body = record(Library())
    except NvmlAbsent:
        sys.stderr.write("there is no NVIDIA driver on this machine\n")
        return 1
    except NvmlError as error:
        sys.stderr.write(f"NVML: {error}\n")
        return 1
    write(json.dumps(body, indent=1) + "\n")
    return 0
