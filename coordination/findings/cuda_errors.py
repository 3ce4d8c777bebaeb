"""The errors of CUDA's driver API, with their remedies. A node's own check and ``doctor --gpus`` both report them."""

from __future__ import annotations

from typing import NamedTuple

REBOOT = "read the kernel's messages with `dmesg | grep NVRM`, then drain the node and reboot it"
_IN_USE = "stop the other program that nvidia-smi shows on this GPU"
_DEVICES = "check that the job's user can open /dev/nvidia*, and that nvidia-uvm is loaded (nvidia-modprobe -u -c 0)"
_NOT_FOUND = f"compare `nvidia-smi -L` with `p2pctl nodes gpus`; if they agree, {_DEVICES}"
SYSTEM_NOT_READY = 802


class CudaError(NamedTuple):
    name: str  # in cuda.h
    remedy: str
    is_of_machine: bool = False  # other libraries or variables, such as those of an image, do not cure it


ERRORS = {  # by CUresult
    2: CudaError("OUT_OF_MEMORY", _IN_USE),
    3: CudaError("NOT_INITIALIZED", _DEVICES, is_of_machine=True),
    34: CudaError("STUB_LIBRARY", "remove the CUDA toolkit's stubs folder from the node's LD_LIBRARY_PATH"),
    46: CudaError("DEVICE_UNAVAILABLE", f"{_IN_USE}, or allow several with `nvidia-smi -c DEFAULT`"),
    100: CudaError("NO_DEVICE", _NOT_FOUND),
    101: CudaError("INVALID_DEVICE", _NOT_FOUND, is_of_machine=True),
    102: CudaError("DEVICE_NOT_LICENSED", "check the licence of the virtual GPU with `nvidia-smi -q`"),
    214: CudaError("ECC_UNCORRECTABLE", "drain and stop the node, and reset the GPU", is_of_machine=True),
    304: CudaError("OPERATING_SYSTEM", _DEVICES, is_of_machine=True),
    SYSTEM_NOT_READY: CudaError(
        "SYSTEM_NOT_READY", "start nvidia-fabricmanager, in the same version as the driver", is_of_machine=True
    ),
    803: CudaError(
        "SYSTEM_DRIVER_MISMATCH", "reboot after a driver upgrade, and remove any cuda/compat from LD_LIBRARY_PATH"
    ),
    804: CudaError(
        "COMPAT_NOT_SUPPORTED_ON_DEVICE", "remove the package cuda-compat, or reboot after a driver upgrade"
    ),
    805: CudaError(
        "MPS_CONNECTION_FAILED", "start nvidia-cuda-mps-control, or unset the node's CUDA_MPS_PIPE_DIRECTORY"
    ),
    999: CudaError("UNKNOWN", f"reload nvidia-uvm, which a suspend can break; otherwise {REBOOT}", is_of_machine=True),
}
_UNLISTED = CudaError("", f"look up that CUresult in NVIDIA's driver API; {REBOOT}")


def is_of_machine(code: int) -> bool:
    return ERRORS.get(code, _UNLISTED).is_of_machine


def explain(function: str, code: int) -> tuple[str, str]:
    """What is wrong, and the remedy."""
    name, remedy, _ = ERRORS.get(code, _UNLISTED)
    return f"{function} failed with error {code}" + f" (CUDA_ERROR_{name})" * bool(name), remedy
