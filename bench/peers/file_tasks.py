"""The array of `bench.file_jobs`, as the other systems run it. Uses only the standard library."""

from __future__ import annotations

import json
import os
import time
from collections.abc import Callable, Collection
from pathlib import Path
from typing import NamedTuple

WORKERS = 3
OUTPUT_BYTES = 2048


class Array(NamedTuple):
    script: str
    jobs: int
    warm_up_jobs: int
    slots: int  # of each worker
    settle_seconds: float

    @classmethod
    def from_environment(cls) -> Array:
        return cls(*json.loads(os.environ["ARRAY"]))


def task_folder(number: int) -> Path:
    return Path(os.environ["FOLDER"], f"task-{number}")


def check(number: int, printed: bytes, output: bytes) -> None:
    assert (printed.decode(), len(output)) == (f"game {number}\n", OUTPUT_BYTES), f"task {number} has a wrong result"


def cpu_seconds(pids: Collection[int]) -> float:
    """Of these processes, without their children."""
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)  # CPU-time clocks (clock_getcpuclockid(3))


def report(array: Array, run: Callable[[range], None], verify: Callable[[range], None], pids: Collection[int]) -> None:
    """Measures, and prints a line of JSON. `run` returns when the tasks with these numbers have finished. `pids` are
    the system's own processes."""
    run(range(array.jobs, array.jobs + array.warm_up_jobs))
    before = cpu_seconds(pids)
    started = time.monotonic()
    run(range(array.jobs))
    seconds = time.monotonic() - started
    time.sleep(array.settle_seconds)
    cpu_ms = (cpu_seconds(pids) - before) * 1000 / array.jobs
    verify(range(array.jobs))
    print(json.dumps({"jobs_per_second": array.jobs / seconds, "cpu_ms": cpu_ms}), flush=True)
