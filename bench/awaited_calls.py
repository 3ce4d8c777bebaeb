"""Times one call after another, each awaited, on warm workers: ``python -m bench.awaited_calls [ROUNDS]``.

This project's executor, Dask distributed and Ray take turns in every round, in one environment that uv builds for this
run. One function is empty, and the other imports pandas and scikit-learn.
Ray is started the way `p2p-engine` starts it.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from statistics import median

import uv

from bench.harness import ROOT, machine, node, quantile
from bench.ray_head import ray_head

ROUNDS, CALLS, WARM_UP = 5, 200, 20
PACKAGES = ("distributed", "ray", "pandas", "scikit-learn")
TIMED = f"""
import json, time

def empty():
    return 1

def heavy():
    import pandas, sklearn.ensemble
    return 1

def timed(call):
    seconds = {{"empty": [], "heavy": []}}
    for function in (empty, heavy):
        for _ in range({WARM_UP + CALLS}):
            began = time.perf_counter()
            assert call(function) == 1
            seconds[function.__name__].append(time.perf_counter() - began)
    print(json.dumps({{name: times[{WARM_UP}:] for name, times in seconds.items()}}))
"""
PROGRAMS = {
    "ours": """
from p2p import Client
with Client(working_dir=None).executor(cpus=1) as pool:
    timed(lambda function: pool.submit(function).result())
""",
    "Dask distributed": """
if __name__ == "__main__":
    from distributed import Client, LocalCluster
    with LocalCluster(host="127.0.0.1", dashboard_address=None, threads_per_worker=1) as cluster:
        with Client(cluster) as client:
            timed(lambda function: client.submit(function, pure=False).result())
""",
    "Ray": """
import ray
ray.init(logging_level="warning")
remote = {function: ray.remote(function) for function in (empty, heavy)}
timed(lambda function: ray.get(remote[function].remote()))
""",
}


@contextmanager
def _python() -> Iterator[str]:
    """A Python with `PACKAGES` and this project."""
    with tempfile.TemporaryDirectory() as folder:
        program, python = uv.find_uv_bin(), f"{folder}/bin/python"
        subprocess.run([program, "venv", "--quiet", "--python", sys.executable, folder], check=True)
        install = [program, "pip", "install", "--quiet", "--python", python]
        subprocess.run([*install, "--requirements", ROOT / "pyproject.toml", *PACKAGES], check=True)
        (site,) = Path(folder).glob("lib/python*/site-packages")
        (site / "project.pth").write_text(f"{ROOT}\n")
        yield python


def _measure(name: str, python: str) -> dict[str, list[float]]:
    """Only the system that is measured runs."""
    if name == "ours":
        with node() as bench_node:
            return _run(python, name, {"P2P_URL": bench_node.url})
    if name == "Ray":
        with ray_head([python]) as environment:
            return _run(python, name, environment)
    return _run(python, name, {})


def _run(python: str, name: str, environment: Mapping[str, str]) -> dict[str, list[float]]:
    command = [python, "-c", TIMED + PROGRAMS[name]]
    done = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, env={**os.environ, **environment})
    return dict(json.loads(done.stdout.splitlines()[-1]))


def main() -> None:
    print(machine())
    took: dict[str, dict[str, list[float]]] = {"empty": {}, "heavy": {}}
    with _python() as python:
        for _ in range(int(sys.argv[1]) if sys.argv[1:] else ROUNDS):
            for name in PROGRAMS:
                for function, seconds in _measure(name, python).items():
                    took[function].setdefault(name, []).extend(seconds)
    for function, systems in took.items():
        for name, seconds in systems.items():
            middle, slow = 1000 * median(seconds), 1000 * quantile(seconds, 0.99)
            ratio = median(seconds) / median(systems["ours"])
            print(f"{function} {name:17} median {middle:6.2f} ms, p99 {slow:6.2f} ms: {ratio:.2f} of ours")


if __name__ == "__main__":
    main()
