"""Records NVML's responses in a file, and replays them in place of the library.

``python -m p2p.worker.nvml > recording.json`` records this machine.
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from p2p.worker.gpu.library import NOT_FOUND, NOT_SUPPORTED, Library, Nvml, NvmlAbsent, NvmlError
from p2p.worker.gpu.nvml import NvmlReader

HUNG_POLL_SECONDS = 0.05


class ReplayedLibrary:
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


class RecordingLibrary:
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
    """One reading of this machine, in the format that `ReplayedLibrary` replays. Raises NvmlAbsent or NvmlError."""
    recorder = RecordingLibrary(nvml)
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
