"""Checks whether a new process can open the NVIDIA driver.

After an upgrade of the driver, or when a container has lost its devices, processes that have opened the driver keep
working and only new ones fail (NVIDIA/nvidia-container-toolkit#48). The node's own readings therefore show nothing.
"""

from __future__ import annotations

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
REMEDY = "Reboot the machine if its driver was upgraded, or restart the node's container if it has lost its devices"


class NoVerdict(Exception):
    """The probe was slow or could not run, which says nothing about the driver."""


def probe() -> str | None:
    """Why new processes cannot use the GPUs, or None if they can. Raises NoVerdict. Blocks until its process is gone,
    so that a hung driver collects no more than one."""
    command = [sys.executable, "-I", "-S", "-c", PROGRAM]
    for _ in range(TRIES):
        try:
            done = subprocess.run(
                command, stdin=subprocess.DEVNULL, capture_output=True, cwd="/", timeout=DEADLINE_SECONDS, check=False
            )
        except subprocess.TimeoutExpired:
            raise NoVerdict(f"it did not finish within {DEADLINE_SECONDS:g} s") from None
        except OSError as error:
            raise NoVerdict(str(error)) from None
        if done.returncode == 0:
            return None
        if done.returncode != FAILED:
            raise NoVerdict(f"exit code {done.returncode}: {done.stderr[-MOST_CHARS:].decode(errors='replace')}")
    printed = done.stdout[:MOST_CHARS].decode(errors="replace").strip()
    return f"new processes cannot open the NVIDIA driver ({printed}). {REMEDY}"
