"""The program of the jobs of ``doctor --gpus``. It prints what CUDA sees as one line of JSON, and then keeps its GPU
for a while, so that the other jobs of the check get the other GPUs.

It is sent as the job's standard input, so it imports nothing from this project. It
uses only the driver's own library (https://docs.nvidia.com/cuda/cuda-driver-api/).
"""

from __future__ import annotations

import ctypes
import json
import os
import signal
import sys
import time
import uuid
from typing import TypedDict

LIBRARY = "libcuda.so.1"
PROBE_SECONDS = 30  # without persistence mode, cuInit takes seconds for each GPU of the machine
HOLD_SECONDS = 60  # the job is cancelled long before, unless the doctor was killed
ALLOCATED_BYTES = 1 << 20


class CudaReport(TypedDict, total=False):
    variable: str  # CUDA_VISIBLE_DEVICES
    seen: list[str]  # UUIDs, without a prefix
    failed: str  # the function that returned `code`
    code: int
    unloadable: str  # why the library cannot be used
    signal: int  # that killed the probe


class _CallFailed(Exception):
    """Its arguments are the function's name and its CUresult."""


def _probe(report: CudaReport) -> None:
    cuda = ctypes.CDLL(LIBRARY)

    def call(name: str, *arguments: object) -> None:
        if code := getattr(cuda, name)(*arguments):
            raise _CallFailed(name, code)

    count, device, name = ctypes.c_int(), ctypes.c_int(), ctypes.create_string_buffer(16)
    call("cuInit", 0)
    call("cuDeviceGetCount", ctypes.byref(count))
    # Only the second version, from driver 470 on, tells MIG instances apart.
    get_uuid = "cuDeviceGetUuid_v2" if hasattr(cuda, "cuDeviceGetUuid_v2") else "cuDeviceGetUuid"
    seen = []
    for ordinal in range(count.value):
        call("cuDeviceGet", ctypes.byref(device), ordinal)
        call(get_uuid, name, device)
        seen.append(str(uuid.UUID(bytes=name.raw)))
    report["seen"] = seen
    if len(seen) == 1:
        context, memory = ctypes.c_void_p(), ctypes.c_uint64()
        call("cuDevicePrimaryCtxRetain", ctypes.byref(context), device)
        call("cuCtxSetCurrent", context)
        call("cuMemAlloc_v2", ctypes.byref(memory), ctypes.c_size_t(ALLOCATED_BYTES))


def _print(report: CudaReport) -> None:
    sys.stdout.write(f"{json.dumps(report)}\n")
    sys.stdout.flush()


def main() -> None:
    """A child makes the calls, because a broken driver may crash or block it. The job itself always succeeds, so that
    the check cannot get a node cordoned."""
    report: CudaReport = {"variable": os.environ.get("CUDA_VISIBLE_DEVICES", "")}
    if (child := os.fork()) == 0:
        signal.alarm(PROBE_SECONDS)
        try:
            _probe(report)
        except _CallFailed as error:
            report["failed"], report["code"] = error.args
        except (OSError, AttributeError) as error:
            report["unloadable"] = str(error)
        _print(report)
        os._exit(0)
    if os.WIFSIGNALED(status := os.waitpid(child, 0)[1]):
        _print({**report, "signal": os.WTERMSIG(status)})
    time.sleep(HOLD_SECONDS)


if __name__ == "__main__":
    main()
