"""Limits on the size of submissions, on the environment variables that a job may set, and on its exit codes."""

import re
from typing import Any

MAX_JOB_BYTES = 1 << 20
MAX_STDIN_CHARS = 256 << 10
MAX_EXPORTED = 2_000  # environment variables of a Slurm batch script
MAX_BATCH_JOBS = 10_000
MAX_SCHEDULES = 1_000
IDLE_SECONDS = 3_600.0  # the default of `idle_seconds`
RESERVED_ENV = re.compile(r"^(P2P_|CUDA_VISIBLE_DEVICES$|RINGRIFT_CLUSTER_AUTH_TOKEN)")
INPUT_MODE = "P2P_INPUT_MODE"  # the one reserved variable that a job may set
ENV_NAME = re.compile(r"^[A-Za-z_][A-Za-z0-9_]*$")
OWN_EXIT_CODES = "1-125"  # ``run`` of 0.6.0 listed these together with `restart_crashes`


def least_bytes(value: Any, enough: int) -> int:
    """A lower bound for the size of a value as JSON. Counting stops once it exceeds `enough`."""
    size, unseen = 0, [value]
    while unseen and size <= enough:
        part = unseen.pop()
        if isinstance(part, str):
            size += len(part) + 2
        elif isinstance(part, dict):
            size += 2 * len(part) + 1
            unseen += part
            unseen += part.values()
        elif isinstance(part, list):
            size += len(part) + 1
            unseen += part
        else:
            size += 1
    return size
