"""Finds the GPUs that CUDA cannot open although NVML reads them, as when Fabric Manager is down.

A GPU is withheld only for an error of the machine, which a job would get too. Any other failure is only a warning,
because a job may bring its own libraries in an image.
"""

from __future__ import annotations

import threading
from collections.abc import Mapping, Sequence
from dataclasses import replace

from coordination.findings import cuda_errors
from p2p.worker.gpu.devices import NodeGpuReading
from p2p.worker.gpu.probe import NoVerdict, init_cuda

DEADLINE_SECONDS = 90.0  # without persistence mode, cuInit takes seconds for each GPU
PROBES_PER_CHECK = 10  # while CUDA works, because cuInit costs far more than opening NVML


class CudaCheck:
    """Only one thread may call `run_if_due`. The other methods are thread-safe, and do not block."""

    def __init__(self) -> None:
        self._errors: Mapping[str, str] = {}  # why CUDA cannot open a GPU, by uuid
        self._warning: str | None = None
        self._probes_left = 0
        self._requested = threading.Event()

    def request(self) -> None:
        """Makes the next check due."""
        self._requested.set()

    def run_if_due(self, reading: NodeGpuReading) -> bool:
        """Checks the healthy GPUs of the reading, and returns whether the verdict has changed. Blocks."""
        self._probes_left -= 1
        uuids = [gpu.uuid for gpu in reading.gpus if gpu.healthy]
        if not uuids or (self._probes_left > 0 and not self._requested.is_set()):
            return False
        self._requested.clear()
        before = self._errors, self._warning
        try:
            codes = _failures(uuids)
        except NoVerdict as error:
            self._warning = f"CUDA cannot be loaded or does not respond ({error})"
        else:
            self._errors = {uuid: _in_words(code) for uuid, code in codes.items() if cuda_errors.is_of_machine(code)}
            self._warning = next((_in_words(code) for uuid, code in codes.items() if uuid not in self._errors), None)
        self._probes_left = 0 if self._errors or self._warning else PROBES_PER_CHECK
        return (self._errors, self._warning) != before

    def applied_to(self, reading: NodeGpuReading) -> NodeGpuReading:
        """The reading with the last verdict. If that leaves no healthy GPU, it is one error of the node."""
        errors, warning = self._errors, self._warning
        if warning is not None:
            reading = replace(reading, cuda_warning=warning)
        if not (first := next((errors[gpu.uuid] for gpu in reading.gpus if gpu.uuid in errors), None)):
            return reading
        gpus = tuple(
            replace(gpu, cuda_error=errors.get(gpu.uuid), why=gpu.why or errors.get(gpu.uuid)) for gpu in reading.gpus
        )
        return replace(reading, gpus=gpus, error=reading.error or (None if any(gpu.healthy for gpu in gpus) else first))


def _failures(uuids: Sequence[str]) -> dict[str, int]:
    """The CUresult of each GPU that fails. One broken GPU, or one in MIG mode, can fail a process that sees them all.
    Each GPU is then tried alone, as a job would see it."""
    code = init_cuda(DEADLINE_SECONDS)
    if code in (0, cuda_errors.SYSTEM_NOT_READY):
        return dict.fromkeys(uuids, code) if code else {}
    return {uuid: code for uuid in uuids if (code := init_cuda(DEADLINE_SECONDS, CUDA_VISIBLE_DEVICES=uuid))}


def _in_words(code: int) -> str:
    return "{}: {}".format(*cuda_errors.explain("cuInit", code))
