"""Dask distributed with one worker, no scheduler-side queuing and no monitoring. For short tasks, this is twice as fast
as the defaults."""

from __future__ import annotations

import os
import subprocess
import time

import dask
import measured
from dask.distributed import Client

SETTINGS = {
    "distributed.scheduler.worker-saturation": "inf",
    "distributed.scheduler.work-stealing": False,
    "distributed.scheduler.active-memory-manager.start": False,
    "distributed.worker.profile.enabled": False,
}


def nothing(_: int) -> None:
    pass


def process(_: int) -> None:
    subprocess.run(["/bin/true"], check=True)


if __name__ == "__main__":
    dask.config.set(SETTINGS)
    threads = 2 * (os.cpu_count() or 1)
    with Client(host="127.0.0.1", n_workers=1, threads_per_worker=threads, dashboard_address=None) as client:
        measured.report(
            empty=lambda count: client.gather(client.map(nothing, range(count), pure=False)),
            processes=lambda count: client.gather(client.map(process, range(count), pure=False)),
            start=lambda: client.submit(time.time, pure=False).result(),
        )
