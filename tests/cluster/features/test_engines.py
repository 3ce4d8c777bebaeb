"""Dask and Ray from PyPI on three nodes: their shutdown and their dashboards. tests/lab runs the how-to page."""

from __future__ import annotations

import re
import shlex
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest
import yaml

from tests.support.cli import begin
from tests.support.nodes import NEVER, ClusterProcesses, NodeProcess, wait_until
from tests.support.platforms.libraries import shared_python
from tests.support.platforms.programs import needs_packages

BUSY = {
    "dask": """
import pathlib, sys, time
from dask.distributed import Client
client = Client()
started = client.map(lambda x: time.sleep(1), range(1000))
client.submit(int, 1, priority=10).result()
pathlib.Path(sys.argv[1]).touch()
client.gather(started)
""",
    "ray": """
import pathlib, sys, time, ray
ray.init()
@ray.remote
def nap(seconds): time.sleep(seconds)
ray.get(nap.remote(0))
pathlib.Path(sys.argv[1]).touch()
ray.get([nap.remote(1) for _ in range(1000)])
""",
}
LOOK = """
import ray, urllib.request
url = f"http://{ray.init().dashboard_url}/nodes?view=summary"
with urllib.request.urlopen(urllib.request.Request(url, headers={"Authorization": "Bearer a-word"})) as answer:
    assert b"Node summary" in answer.read()
"""
CONNECT = {
    "dask": "from distributed import Client; client = Client(); assert client.scheduler.address.startswith('tls://')",
    "ray": """
import os, ray, socket, ssl
ray.init()
ray.get(ray.remote(lambda: 1).remote())
stranger = ssl.create_default_context(cafile=os.environ["RAY_TLS_CA_CERT"])  # it has no certificate of its own
stranger.set_alpn_protocols(["h2"])
host, port = os.environ["RAY_ADDRESS"].split(":")
try:
    assert not stranger.wrap_socket(socket.create_connection((host, port)), server_hostname=host).recv(1)
except (ssl.SSLError, ConnectionError) as error:
    assert not isinstance(error, ssl.SSLCertVerificationError)
""",
}
ONLY_LOOPBACK = """
import contextlib, os, psutil
hosts = set()
for process in psutil.process_iter():
    with contextlib.suppress(psutil.Error, OSError):
        if os.getsid(process.pid) == os.getsid(0):
            hosts |= {tcp.laddr.ip for tcp in process.net_connections("tcp") if tcp.status == "LISTEN"}
assert {host.removeprefix("::ffff:") for host in hosts} == {"127.0.0.1"}, hosts
"""
SLOW_AGENTS = """
import sys, time
if any(word.endswith(("/dashboard/agent.py", "/agent/main.py")) for word in sys.orig_argv):
    time.sleep(16)  # longer than the raylet waits for an agent's port
"""
SECONDS = 10 * NEVER  # an engine starts many processes, and each one imports it
PACKAGES = {"dask": "dask[distributed]", "ray": "ray"}


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """One of three nodes. Their jobs share a package cache, which is filled first."""
    folder = tmp_path_factory.mktemp("engines")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("UV_CACHE_DIR", str(folder / "cache"))
        for package in (*PACKAGES.values(), "ray[default]", "psutil"):
            needs_packages(package)
        (folder / "resources.yaml").write_text(yaml.safe_dump({"cpus": 4, "memory_mb": 8000}))
        flags = ("--no-populate", "--resources", str(folder / "resources.yaml"))
        with ClusterProcesses(folder, flags=flags) as cluster:
            yield cluster.start(voters=3)["n1"]


def left(job: str, **variables: str) -> list[psutil.Process]:
    found = []
    for process in psutil.process_iter():
        try:
            mine = process.environ().items() >= {"P2P_JOB_ID": job, **variables}.items()
            found += [process] if mine and process.status() != psutil.STATUS_ZOMBIE else []
        except psutil.Error:
            pass
    return found


@pytest.mark.parametrize("engine", BUSY)
@pytest.mark.campaign("libraries")
def test_engine_leaves_no_processes_when_its_job_stops_midway(tmp_path: Path, node: NodeProcess, engine: str) -> None:
    (tmp_path / "busy.py").write_text(BUSY[engine])

    def begun(name: str) -> str:
        program = [str(tmp_path / "busy.py"), str(tmp_path / name)]
        command = [engine, "--", "uv", "run", "--with", PACKAGES[engine], *program]
        job = node.submit(
            command=["p2p-engine", *command],
            **{"nodes": 2, "max_attempts": 1, "requires": {"cpus": 1, "memory_mb": 1000}},
        )
        wait_until(lambda: (tmp_path / name).exists() or node.job(job)["state"] == "failed", seconds=SECONDS)
        assert (tmp_path / name).exists(), node.job(job)["error"]
        return job

    cancelled, other = begun("first"), begun("second")  # two clusters on the same machines
    node.request("POST", f"/jobs/{cancelled}/cancel")
    wait_until(lambda: not left(cancelled), seconds=SECONDS)
    assert node.job(other)["state"] == "running"
    # The engine survives the death of a worker. Pids wrap around, so the main process need not have the lowest.
    min(left(other, RANK="1"), key=psutil.Process.create_time).kill()
    assert node.wait_for(other, "failed", "completed", seconds=SECONDS)["state"] == "failed"
    wait_until(lambda: not left(other), seconds=SECONDS)


def test_dask_on_one_node_listens_only_on_loopback(
    running_node: NodeProcess, tmp_path_factory: pytest.TempPathFactory
) -> None:
    assert_only_loopback(running_node, "dask", [str(shared_python(tmp_path_factory))])


@pytest.mark.campaign("libraries")
def test_ray_on_one_node_listens_only_on_loopback(node: NodeProcess) -> None:
    assert_only_loopback(node, "ray", ["uv", "run", "--with", "ray", "--with", "psutil", "python"])


def assert_only_loopback(node: NodeProcess, engine: str, python: list[str]) -> None:
    job = node.submit(
        command=["p2p-engine", engine, "--", *python, "-c", CONNECT[engine] + ONLY_LOOPBACK],
        requires={"cpus": 1, "memory_mb": 1000},
        max_attempts=1,
    )
    record = node.wait_for(job, "completed", "failed", seconds=SECONDS)
    assert record["state"] == "completed", record["error"]


@pytest.mark.campaign("libraries")
def test_ray_starts_although_its_agents_are_slow(tmp_path: Path, node: NodeProcess) -> None:
    (tmp_path / "sitecustomize.py").write_text(SLOW_AGENTS)
    job = node.submit(
        command=["p2p-engine", "ray", "--", "uv", "run", "--with", "ray", "python", "-c", CONNECT["ray"]],
        env={"PYTHONPATH": str(tmp_path)},
        requires={"cpus": 1, "memory_mb": 1000},
        max_attempts=1,
    )
    record = node.wait_for(job, "completed", "failed", seconds=SECONDS)
    assert record["state"] == "completed", record["error"]


@pytest.mark.campaign("libraries")
def test_ray_dashboard_works_without_outside_connections(tmp_path: Path, node: NodeProcess) -> None:
    """Runs in an isolated network namespace, because the full dashboard would query cloud metadata services."""
    (tmp_path / "look.py").write_text(LOOK + ONLY_LOOPBACK)
    command = ["uv", "run", "--offline", "--with", "ray[default]", "--with", "psutil", str(tmp_path / "look.py")]
    line = "ip link set lo up && exec p2p-engine ray -- " + shlex.join(command)
    job = node.submit(
        command=["unshare", "-rn", "sh", "-c", line],
        env={"RAY_AUTH_TOKEN": "a-word"},
        requires={"cpus": 1, "memory_mb": 1000},
        max_attempts=1,
    )
    record = node.wait_for(job, "completed", "failed", seconds=SECONDS)
    assert record["state"] == "completed", record["error"]
    assert f"p2pctl jobs port-forward {job} " in str(node.request("GET", f"/jobs/{job}/logs?stream=stderr")[1])


@pytest.mark.campaign("libraries")
def test_dask_dashboard_is_reachable_through_another_node(node: NodeProcess) -> None:
    command = [
        "uv",
        "run",
        "--with",
        PACKAGES["dask"],
        "--with",
        "bokeh",
        "python",
        "-c",
        "import time; time.sleep(1e5)",
    ]
    job = node.submit(
        command=["p2p-engine", "dask", "--", *command], requires={"cpus": 1, "memory_mb": 1000, "node": "n2"}
    )
    with begin("logs", "-f", "--stream", "stderr", job, via=node) as log:
        order = re.search(rb"p2pctl (.*port-forward .*)", next(line for line in log.stderr if b"dashboard" in line))
        log.terminate()
    with begin(*order[1].decode().split(), via=node) as forward:
        try:
            url = forward.stdout.readline().decode().split()[0]
            with urllib.request.urlopen(f"{url}/status", timeout=SECONDS) as page:
                assert b"<title>Dask" in page.read()
        finally:
            forward.terminate()
    node.request("POST", f"/jobs/{job}/cancel")
