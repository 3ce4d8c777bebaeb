"""HyperQueue, which runs programs, without their output."""

from __future__ import annotations

import os

import measured
from hyperqueue import Job, LocalCluster
from hyperqueue.cluster import WorkerConfig

AT_ONCE = 8 * (os.cpu_count() or 1)  # each task takes one of its cores, but a short process waits most of its time

SAY_NOW = ["/bin/sh", "-c", 'date +%s.%N > "$0"', os.environ["DONE"]]  # querying the server takes a second
LENGTH = len("1700000000.000000000\n")

with LocalCluster(worker_config=WorkerConfig(cores=AT_ONCE)) as cluster:
    client, pipe = cluster.client(), measured.Pipe()

    def run(count: int) -> float:
        """Runs `count` processes, and returns the start time of one that depends on them all."""
        job = Job()
        before = [job.program(["/bin/true"], stdout=None, stderr=None) for _ in range(count)]
        job.program(SAY_NOW, stdout=None, stderr=None, deps=before)
        client.submit(job)
        return float(pipe.wait(LENGTH))

    measured.report(processes=run, start=lambda: run(0))
