"""Asks a new process whether it can open the NVIDIA driver, and which GPUs CUDA shows it.

After an upgrade of the driver, or when a container has lost its devices, processes that have opened the driver keep
working and only new ones fail (NVIDIA/nvidia-container-toolkit#48). The node's own readings therefore show nothing.
"""

from __future__ import annotations

import os
import subprocess
import sys

DEADLINE_SECONDS = 30.0
TRIES = 2  # one failure may be transient
FAILED = 3  # the exit code of `PROGRAM`, with the error as its output
MOST_CHARS = 200
# It needs no installed package, because an upgrade may be replacing them.
PROGRAM = f"""
import ctypes, sys
try:
    nvml = ctypes.CDLL("libnvidia-ml.so.1")
except OSError as error:
    print(error)
    sys.exit({FAILED})
if code := nvml.nvmlInit_v2():
    nvml.nvmlErrorString.restype = ctypes.c_char_p
    print(nvml.nvmlErrorString(code).decode(errors="replace"))
    sys.exit({FAILED})
nvml.nvmlShutdown()
"""
CUDA_SECONDS = 8.0  # less than the default deadline of a reading, which waits for it
# It creates no context, so it takes no GPU memory. Only the second version of the function tells MIG instances apart.
CUDA_PROGRAM = """
import ctypes, sys, uuid
def call(name, *arguments):
    if code := getattr(cuda, name)(*arguments):
        sys.exit(f"{name} returned {code}")
cuda = ctypes.CDLL("libcuda.so.1")
count, device, name = ctypes.c_int(), ctypes.c_int(), ctypes.create_string_buffer(16)
call("cuInit", 0)
call("cuDeviceGetCount", ctypes.byref(count))
for ordinal in range(count.value):
    call("cuDeviceGet", ctypes.byref(device), ordinal)
    call("cuDeviceGetUuid_v2" if hasattr(cuda, "cuDeviceGetUuid_v2") else "cuDeviceGetUuid", name, device)
    print(uuid.UUID(bytes=name.raw))
"""
INIT_PROGRAM = 'import ctypes; print(ctypes.CDLL("libcuda.so.1").cuInit(0))'
MPS_FOLDER = "CUDA_MPS_PIPE_DIRECTORY"
REMEDY = "Reboot the machine if its driver was upgraded, or restart the node's container if it has lost its devices"


class NoVerdict(Exception):
    """The probe was slow or could not run, which says nothing about the driver."""


def probe() -> str | None:
    """Why new processes cannot use the GPUs, or None if they can. Raises NoVerdict. Blocks until its process is gone,
    so that a hung driver collects no more than one."""
    for _ in range(TRIES):
        done = _run(PROGRAM, DEADLINE_SECONDS)
        if done.returncode == 0:
            return None
        if done.returncode != FAILED:
            raise NoVerdict(f"exit code {done.returncode}: {done.stderr[-MOST_CHARS:].decode(errors='replace')}")
    printed = done.stdout[:MOST_CHARS].decode(errors="replace").strip()
    return f"new processes cannot open the NVIDIA driver ({printed}). {REMEDY}"


def seen_by_cuda() -> list[str]:
    """The UUIDs, without prefixes, of the GPUs that CUDA shows to this node. Raises NoVerdict. Blocks."""
    return _ask_cuda(CUDA_PROGRAM, CUDA_SECONDS)


def init_cuda(seconds: float, **variables: str) -> int:
    """The result of cuInit in a new process. It creates no context, so it also works on a busy GPU in exclusive mode.
    It bypasses MPS, whose server would keep the GPUs. Raises NoVerdict. Blocks."""
    match _ask_cuda(INIT_PROGRAM, seconds, **variables, **{MPS_FOLDER: "/nonexistent"}):
        case [*_, code] if code.isdecimal():
            return int(code)
    raise NoVerdict("it printed no result")


def create_devices() -> None:
    """The first CUDA program after a boot loads ``nvidia-uvm`` and creates its devices, through the setuid
    ``nvidia-modprobe``. Raises NoVerdict. Blocks."""
    if code := init_cuda(DEADLINE_SECONDS):
        raise NoVerdict(f"cuInit returned {code}")


def has_mps() -> bool:
    """Whether CUDA finds the control daemon of MPS in the node's unconfined jobs. Blocks."""
    return os.path.exists(f"{os.environ.get(MPS_FOLDER, '/tmp/nvidia-mps')}/control")  # noqa: S108, PTH110 - EACCES


def _ask_cuda(program: str, seconds: float, **variables: str) -> list[str]:
    done = _run(program, seconds, **variables)
    if done.returncode:
        last = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise NoVerdict(last[:MOST_CHARS] or f"exit code {done.returncode}")
    return done.stdout.decode(errors="replace").split()


def _run(program: str, seconds: float, **variables: str) -> subprocess.CompletedProcess[bytes]:
    command, env = [sys.executable, "-I", "-S", "-c", program], os.environ | variables
    try:
        return subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, cwd="/", env=env, timeout=seconds, check=False
        )
    except subprocess.TimeoutExpired:
        raise NoVerdict(f"it did not finish within {seconds:g} s") from None
    except OSError as error:
        raise NoVerdict(str(error)) from None
