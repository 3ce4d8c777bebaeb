"""Whether this machine has a GPU that tests may use. Most have none and use recordings instead."""

from __future__ import annotations

from p2p.worker.gpu.library import Library
from p2p.worker.gpu.nvml import NvmlReader
from p2p.worker.gpu.sampler import GpuSampler


def _has_gpu() -> bool:
    """A hung driver counts as no GPU and must not hang the tests."""
    sampler = GpuSampler(NvmlReader(Library()).read, deadline_seconds=20)
    sampler.start()
    sampler.stop()
    return any(gpu.healthy for gpu in sampler.reading.gpus)


HAS_GPU = _has_gpu()
