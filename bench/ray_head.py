"""Starts an idle local Ray the way `p2p-engine` does. By default, its head would query cloud metadata services."""

from __future__ import annotations

import os
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from p2p.features.engines.driver import DriverCommand
from p2p.features.engines.job import EngineMember
from p2p.features.engines.ray_cluster import RayCluster


@contextmanager
def ray_head(python: Sequence[str]) -> Iterator[dict[str, str]]:
    """`python` is a command for a Python with Ray. Yields the variables with which `ray.init()` finds the cluster."""
    with tempfile.TemporaryDirectory() as folder:
        alone = EngineMember(job="bench", attempt="1", node="here", folder=Path(folder), cpus=os.cpu_count() or 1)
        cluster = RayCluster(alone, DriverCommand(list(python), []))
        head = subprocess.Popen(cluster.head("127.0.0.1"), env={**os.environ, **cluster.environment({})})
        try:
            while (welcome := cluster.welcome()) is None:
                assert head.poll() is None, "Ray has not started"
                time.sleep(0.1)
            told = cluster.driver(welcome)
            subprocess.run(cluster.all_there(welcome), env={**os.environ, **told}, check=True)
            yield told
        finally:
            head.terminate()
            head.wait()
            cluster.clean_up()
