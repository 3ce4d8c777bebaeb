"""Times a thousand calls of a function that sleeps for 10 ms: ``python -m bench.calls``.

This project, Dask distributed and Ray run alternately with their defaults. Each gets all calls together on an idle,
warmed-up cluster, and is timed from the first call to the last result. uv installs Dask and Ray for this run only. Ray
is started the way `p2p-engine` starts it.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Mapping
from statistics import median

import uv

from bench.harness import machine, node
from bench.ray_head import ray_head
from p2p import Client

ROUNDS, CALLS, NAP = 5, 1_000, 0.01
TIMED = f"""
import json, sys, time

def nap(number):
    time.sleep({NAP})
    return number

def timed(pool_map):
    list(pool_map(nap, range(8)))
    began = time.perf_counter()
    assert sum(pool_map(nap, range({CALLS}))) == {CALLS * (CALLS - 1) // 2}
    print(json.dumps(time.perf_counter() - began))
"""
DASK = """
if __name__ == "__main__":
    from dask.distributed import Client
    with Client() as client:
        timed(client.get_executor().map)
"""
RAY = """
import ray
ray.init(logging_level="warning")
remote = ray.remote(nap)
timed(lambda _, numbers: ray.get([remote.remote(number) for number in numbers]))
"""


def ours() -> float:
    def nap(number: int) -> int:
        time.sleep(NAP)
        return number

    with node() as bench_node, Client(bench_node.url, working_dir=None).executor() as pool:
        list(pool.map(nap, range(8)))
        began = time.perf_counter()
        assert sum(pool.map(nap, range(CALLS))) == CALLS * (CALLS - 1) // 2
        return time.perf_counter() - began


def dask() -> float:
    return _seconds(_python("distributed"), DASK, {})


def ray() -> float:
    with ray_head(_python("ray")) as environment:
        return _seconds(_python("ray"), RAY, environment)


def _python(package: str) -> list[str]:
    """The command that runs Python with `package` installed."""
    options = ["--quiet", "--no-project", "--python", sys.executable, "--with", package]
    return [os.fspath(uv.find_uv_bin()), "run", *options, "python"]


def _seconds(python: list[str], program: str, environment: Mapping[str, str]) -> float:
    command = [*python, "-c", TIMED + program]
    told = {**os.environ, **environment}
    done = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, env=told)
    return float(json.loads(done.stdout.splitlines()[-1]))


def main() -> None:
    print(machine())
    measures = {"ours": ours, "Dask distributed": dask, "Ray": ray}
    took: dict[str, list[float]] = {name: [] for name in measures}
    for _ in range(ROUNDS):
        for name, measure in measures.items():
            took[name].append(measure())
    for name, seconds in took.items():
        middle = median(seconds)
        spread, ratio = f"({min(seconds):.2f} to {max(seconds):.2f})", middle / median(took["ours"])
        print(f"{name:17} {middle:5.2f} s {spread}: {ratio:.2f} of ours")


if __name__ == "__main__":
    main()
