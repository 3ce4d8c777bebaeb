"""The backoff before a retry. Pure."""

from __future__ import annotations

from zlib import crc32

MAX_BACKOFF_MS = 600_000


def backoff_ms(base_ms: int, failures: int, job_id: str) -> int:
    """The delay before the next attempt in ms: `base_ms`, doubled for each failure after the first and capped at ten
    minutes. Jitter reduces it by up to half, so that jobs that failed together do not retry together (Brooker,
    "Exponential Backoff and Jitter", AWS 2015).

    The jitter is a hash of the job id and failure count, because every voter must compute the same delay.
    """
    if base_ms <= 0:
        return 0
    full = min(base_ms << min(failures - 1, 30), MAX_BACKOFF_MS)
    return full - (full * (crc32(f"{job_id}:{failures}".encode()) % 1000)) // 2000
