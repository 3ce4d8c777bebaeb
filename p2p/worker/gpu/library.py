"""Calls NVML (https://docs.nvidia.com/deploy/nvml-api/) through pynvml, behind the `Nvml` protocol.

A broken driver can block any call forever, so in a node only the thread of `p2p.worker.gpu.sampler` makes them.
"""

from __future__ import annotations

import ctypes
from pathlib import Path
from types import ModuleType
from typing import Any, Protocol

import psutil

MAX_EVENTS = 64  # per reading

# nvmlReturn_t
NOT_SUPPORTED, NO_PERMISSION, NOT_FOUND, FUNCTION_NOT_FOUND = 3, 4, 6, 13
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
    handles, and raises NvmlError. ``nvmlDeviceGetFieldValues`` takes one field of type unsigned int, and returns its
    value."""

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
        function = self._field if name == "nvmlDeviceGetFieldValues" else getattr(self._nvml, name, None)
        if function is None:
            raise NvmlError(FUNCTION_NOT_FOUND, f"this pynvml has no {name}")
        try:
            return _plain(function(*arguments))
        except self._nvml.NVMLError as error:
            raise NvmlError(error.value, str(error)) from None
        except self._nvml.NVMLLibraryMismatchError as error:  # the driver is older than this function
            raise NvmlError(FUNCTION_NOT_FOUND, str(error)) from None

    def _field(self, handle: Any, number: int) -> int:
        assert self._nvml is not None, "open it first"
        (field,) = self._nvml.nvmlDeviceGetFieldValues(handle, [number])
        if field.nvmlReturn:  # the call itself succeeds for a field that the driver does not know
            raise self._nvml.NVMLError(field.nvmlReturn)
        return int(field.value.uiVal)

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
