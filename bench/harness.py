"""Shared helpers: a real node with its own port and directory, and the printing of results."""

from __future__ import annotations

import atexit
import contextlib
import json
import os
import platform
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import psutil
import yaml

from tests.support.ports import free_port

ROOT = Path(__file__).resolve().parent.parent
START_SECONDS = 60.0
KEEP_SECONDS = 600.0


@dataclass(frozen=True, slots=True)
class BenchNode:
    """A running node. `pid` is the orchestrator's. The tokens are None on a node without authentication."""

    url: str
    port: int
    pid: int
    folder: Path
    cluster_token: str | None = None
    member_token: str | None = None

    def runner_pid(self) -> int | None:
        """The node's runner, found by its environment."""
        for process in psutil.process_iter():
            with contextlib.suppress(psutil.Error):
                if process.environ().get("P2P_RUNNER_DIR", "").startswith(str(self.folder)):
                    return process.pid
        return None


@contextlib.contextmanager
def node(*flags: str, settings: dict[str, Any] | None = None, tree: Path = ROOT) -> Iterator[BenchNode]:
    """Starts a node without a populator, and stops it with its runner and jobs afterwards. `tree` is the checkout to
    run."""
    folder = new_folder()
    port = free_port()
    (folder / "cluster.yaml").write_text(yaml.safe_dump(settings or {}))
    command = [
        sys.executable,
        str(tree / "scripts/p2p_orchestrator.py"),
        *("--node-id", "bench", "--port", str(port), "--no-populate", "--config", str(folder / "cluster.yaml")),
        *("--data-dir", str(folder / "data"), "--log-dir", str(folder / "logs"), *flags),
    ]
    env = {name: value for name, value in os.environ.items() if not name.startswith(("P2P_", "RINGRIFT_"))}
    if tree != ROOT:
        env["PYTHONPATH"] = str(tree)
    with (folder / "p2p.log").open("wb") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log, stdin=subprocess.DEVNULL, env=env, cwd=folder)
    bench_node = BenchNode(f"http://127.0.0.1:{port}", port, process.pid, folder)
    try:
        _wait_ready(bench_node.url, process)
        yield bench_node
    finally:
        runner = bench_node.runner_pid()
        process.send_signal(signal.SIGTERM)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(20)
        process.kill()
        if runner is not None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(runner, signal.SIGTERM)


@contextlib.contextmanager
def team_node(*flags: str, tree: Path = ROOT, confines: bool = True) -> Iterator[BenchNode]:
    """Like `node`, with a cluster token and one member."""
    token, token_file = secrets.token_hex(32), new_folder() / "token"
    token_file.touch(mode=0o600)
    token_file.write_text(token)
    with node(*flags, "--auth-token-file", str(token_file), "--host", "127.0.0.1", tree=tree) as bench_node:
        if not confines:
            _post(f"{bench_node.url}/confinement", {"enabled": False}, token)
        member = json.loads(_post(f"{bench_node.url}/users", {"name": "ann", "role": "member"}, token))
        yield replace(bench_node, cluster_token=token, member_token=member["token"])


def _post(url: str, body: object, token: str) -> bytes:
    headers = bearer(token) | {"Content-Type": "application/json"}
    request = urllib.request.Request(url, json.dumps(body).encode(), headers)
    with urllib.request.urlopen(request, timeout=START_SECONDS) as response:
        return bytes(response.read())


def bearer(token: str | None) -> dict[str, str]:
    """The headers that authenticate a request."""
    return {} if token is None else {"Authorization": f"Bearer {token}"}


def client_environment() -> dict[str, str]:
    """The variables for a p2pctl that keeps its records of projects outside the user's home."""
    env = {name: value for name, value in os.environ.items() if not name.startswith(("P2P_", "RINGRIFT_"))}
    return env | {"XDG_STATE_HOME": str(new_folder()), "XDG_CACHE_HOME": str(new_folder())}


def new_folder() -> Path:
    """A folder for what one run writes."""
    # Not under /tmp: ext4 allocates inodes near the parent directory and skips recently freed ones, which is ten times
    # slower after thousands were freed. For the same reason a run does not delete its own directory, which would slow
    # down the next run.
    (ROOT / "data").mkdir(exist_ok=True)
    atexit.register(_delete_old)
    return Path(tempfile.mkdtemp(prefix="bench-", dir=ROOT / "data"))


def _delete_old() -> None:
    """Deletes the directories of runs that are more than ten minutes old."""
    for folder in (ROOT / "data").glob("bench-*"):
        if folder.stat().st_mtime < time.time() - KEEP_SECONDS:
            delete_run(folder)


def delete_run(folder: Path) -> None:
    """Deletes the folder of a run, and the job folders that its nodes have stored outside the checkout."""
    for parent, _, _ in os.walk(folder):
        jobs = Path(parent, "jobs")
        if jobs.is_symlink() and (storage := jobs.readlink().parent).name.lstrip(".").startswith("p2p-jobs-"):
            shutil.rmtree(storage, ignore_errors=True)
    shutil.rmtree(folder, ignore_errors=True)


def _wait_ready(url: str, process: subprocess.Popen[bytes]) -> None:
    deadline = time.monotonic() + START_SECONDS
    while True:
        if process.poll() is not None:
            raise SystemExit(f"the node exited with code {process.returncode}")
        with contextlib.suppress(OSError), urllib.request.urlopen(f"{url}/ready", timeout=5) as answer:
            if answer.status == 200:
                return
        if time.monotonic() > deadline:
            raise SystemExit("the node did not become ready")
        time.sleep(0.05)


def quantile(values: Sequence[float], share: float) -> float:
    """The value below which `share` of the sorted values lie (nearest rank)."""
    ranked = sorted(values)
    return ranked[min(int(share * len(ranked)), len(ranked) - 1)]


def machine() -> str:
    """One line about this machine."""
    model = next(
        (
            line.partition(":")[2].strip()
            for line in Path("/proc/cpuinfo").read_text().splitlines()
            if "model name" in line
        ),
        platform.machine(),
    )
    gib = psutil.virtual_memory().total / (1 << 30)
    system = f"Linux {platform.release()}, Python {platform.python_version()}"
    had, stolen = (now - before for now, before in zip(_ticks(), _TICKS_AT_START, strict=True))
    host = f"; CPU steal time {stolen / (had + stolen):.0%}" if stolen > had / 100 else ""
    return f"{os.cpu_count()} cores ({model}), {gib:.0f} GiB, {system}{host}"


def _ticks() -> tuple[float, float]:
    """The machine's busy CPU seconds, and the seconds stolen by other guests of its host."""
    times = psutil.cpu_times()
    return times.user + times.system, times.steal


_TICKS_AT_START = _ticks()


def report(title: str, rows: Sequence[tuple[str, str]], line: dict[str, Any]) -> None:
    """Prints the table for people and one JSON line for programs."""
    print(f"\n{title}\n{machine()}\n")
    width = max(len(name) for name, _ in rows)
    for name, value in rows:
        print(f"  {name:<{width}}  {value}")
    print()
    print(json.dumps(line))
