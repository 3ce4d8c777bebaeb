"""Detects from the tail of stderr whether a process ran out of GPU memory. Pure.

There is no other way to detect this from outside: the exit code is an ordinary 1 or SIGABRT, and the memory has already
been freed. A false positive is cheap (the next attempt prefers a larger GPU), while a false negative wastes the
remaining attempts. Each pattern is a library's own message about *device* memory. Messages about host memory
(``std::bad_alloc``, ``MemoryError``, ``on …/device:CPU:0``) do not match.

Sources: pytorch/pytorch ``c10/cuda/CUDACachingAllocator.cpp``, as quoted in its issues 16417 and 59778; the CUDA
driver's ``CUDA_ERROR_OUT_OF_MEMORY`` (2), the runtime's ``cudaErrorMemoryAllocation`` (2) and cuBLAS's
``CUBLAS_STATUS_ALLOC_FAILED`` in NVIDIA's references; NCCL in NVIDIA/nccl issues 962 and 1235; XLA in jax-ml/jax issues
788 and 13428 and google-deepmind/jax_privacy issue 10; TensorFlow's ``ResourceExhaustedError`` in tensorflow/tensorflow
issue 45238 (there on a CPU).
"""

from __future__ import annotations

import re

# How much of the end of stderr to read. XLA prints a buffer report of about 10 KB after the error.
TAIL_BYTES = 32 << 10

_PATTERNS = (
    # PyTorch, all versions, also when the driver refuses; NCCL: "Cuda failure 2 'out of memory'"
    r"\b(?:CUDA|Cuda)\b[^\n]{0,40}\bout of memory",
    r"(?:torch\.|torch\.cuda\.)OutOfMemoryError",  # PyTorch 1.13 and later
    r"HIP out of memory",  # PyTorch on AMD
    r"CUDA_ERROR_OUT_OF_MEMORY",  # the driver's name for it: TensorFlow, Numba, PyCUDA, XLA
    r"cudaErrorMemoryAllocation",  # the runtime's: Thrust, RAPIDS, CuPy
    r"cudaMalloc failed: out of memory",  # ggml, llama.cpp
    r"cupy\.cuda\.memory\.OutOfMemoryError",
    r"(?:CUBLAS|CUDNN|CUSOLVER|CUFFT)_(?:STATUS_)?ALLOC_FAILED",  # the libraries' own allocations
    r"CUDNN_STATUS_INTERNAL_ERROR_DEVICE_ALLOCATION_FAILED",  # the same from cuDNN 9 on
    r"(?i:RESOURCE[_ ]?EXHAUSTED): (?:Out of memory|Failed to allocate request)",  # XLA: JAX, TensorFlow
    r"OOM when allocating tensor[^\n]*device:GPU",  # TensorFlow's allocator, and not that of the host
)
_OUT_OF_MEMORY = re.compile("|".join(_PATTERNS))


def is_cuda_oom(text: str) -> bool:
    return _OUT_OF_MEMORY.search(text) is not None
