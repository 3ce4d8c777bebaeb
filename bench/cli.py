"""Measures ``p2pctl``'s everyday commands as whole processes, over HTTP and over TLS.

The reference is a Python that only imports the HTTP client of 0.6.0. The commands take turns with it, so that other
load on the machine affects them equally, and all modules have bytecode. The node has 20 finished jobs, and job 21
runs. For that job, `why` includes the second for which the node observes its processes. Over TLS, the client has either
a user's login or the cluster token.

Usage: python -m bench.cli [--starts N]
"""

from __future__ import annotations

import argparse
import os
import resource
import secrets
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from bench.harness import ROOT, client_environment, new_folder, report
from config import contexts
from coordination.http import token_authority
from tests.support.nodes import ClusterProcesses
from tests.support.platforms.builds import unpack

STARTS = 20
FINISHED_JOBS = 20
RUNNING = str(FINISHED_JOBS + 1)  # the number of that job
REFERENCE = "0.6.0's connection"
REFERENCE_COMMIT = "c2a8f173"
P2PCTL = str(Path(sys.executable).with_name("p2pctl"))
COMMANDS = (("status",), ("jobs",), ("why", "1"), ("logs", RUNNING))
OVER_HTTP_ONLY = (("why", RUNNING), ("--help",), ("submit", "--gpus=64", "--", "true"))

Case = tuple[Sequence[str], dict[str, str]]  # a command line and its variables


def start(command: Sequence[str], environment: dict[str, str]) -> tuple[float, float]:
    """Runs one process, and returns its wall and CPU seconds. CPU time depends less on other load."""
    before, began = resource.getrusage(resource.RUSAGE_CHILDREN), time.perf_counter()
    subprocess.run(command, env=environment, cwd=ROOT, stdout=subprocess.DEVNULL, check=True)
    taken, after = time.perf_counter() - began, resource.getrusage(resource.RUSAGE_CHILDREN)
    return taken, after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def environment() -> dict[str, str]:
    env = client_environment() | {"XDG_CONFIG_HOME": str(new_folder())}
    env.pop("PYTHONDONTWRITEBYTECODE", None)
    return env


def reference() -> Case:
    tree = unpack(REFERENCE_COMMIT, new_folder())
    return [sys.executable, "-Pc", "import coordination.http.connection"], environment() | {"PYTHONPATH": str(tree)}


@contextmanager
def node_with_jobs(token: str | None = None) -> Iterator[ClusterProcesses]:
    with ClusterProcesses(new_folder(), 1, flags=["--no-populate"], settings={}) as cluster:
        node = (cluster.use_token(token) if token else cluster).start().leader()
        for id in [node.submit(command=["echo", str(number)]) for number in range(FINISHED_JOBS)]:
            node.wait_for(id, "completed")
        node.wait_for(node.submit(command=["sh", "-c", "seq 100; sleep 3600"]), "running")
        yield cluster


@contextmanager
def clients() -> Iterator[dict[str, dict[str, str]]]:
    """The variables of each way to reach a node."""
    token = secrets.token_hex(32)
    with node_with_jobs() as plain, node_with_jobs(token) as secured:
        url, login = f"https://{secured.all[0].address}", environment()
        _, user = secured.all[0].request("POST", "/users", {"name": "ann", "role": "admin"})
        contexts.save("bench", [url], user["token"], token_authority.of(token).pem, env=login)
        yield {
            "HTTP": environment() | {"P2P_URL": plain.all[0].url},
            "TLS, login": login,
            "TLS, cluster token": environment() | {"P2P_URL": url, "RINGRIFT_CLUSTER_AUTH_TOKEN": token},
        }


def measure(cases: dict[str, Case], starts: int) -> dict[str, tuple[float, float]]:
    """The median wall and CPU seconds of each case. A first round fills the caches."""
    _, *rounds = [{name: start(*case) for name, case in cases.items()} for _ in range(starts + 1)]
    medians = {}
    for name in cases:
        wall, cpu = zip(*(times[name] for times in rounds), strict=True)
        medians[name] = statistics.median(wall), statistics.median(cpu)
    return medians


def main() -> None:
    flags = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    flags.add_argument("--starts", type=int, default=STARTS)
    starts = flags.parse_args().starts
    with clients() as ways:
        cases = {REFERENCE: reference()}
        for way, env in ways.items():
            commands = (*COMMANDS, *OVER_HTTP_ONLY) if way == "HTTP" else COMMANDS
            cases |= {f"{' '.join(words[:2])}, {way}": ([P2PCTL, *words], env) for words in commands}
        medians = measure(cases, starts)
    least_wall, least_cpu = medians[REFERENCE]
    rows = [
        (
            name,
            f"{wall * 1000:4.0f} ms  {wall / least_wall:4.2f} x   CPU {cpu * 1000:4.0f} ms  {cpu / least_cpu:4.2f} x",
        )
        for name, (wall, cpu) in medians.items()
    ]
    figures = {name: {"ms": wall * 1000, "cpu_ms": cpu * 1000} for name, (wall, cpu) in medians.items()}
    report(f"p2pctl: median of {starts} starts, at a load of {os.getloadavg()[0]:.1f}", rows, figures)


if __name__ == "__main__":
    main()
