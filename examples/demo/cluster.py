"""Three nodes on this machine, each with its own data directory and a share of the cores."""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import shutil
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import yaml

from . import cleanup

ROOT = Path(__file__).resolve().parents[2]
BOXES = ("box-1", "box-2", "box-3")
FIRST_PORT = 8771  # leaves the default port, 8770, to the user's own node
START_SECONDS, ANSWER_SECONDS = 90.0, 60.0
Json = dict[str, Any]


class DemoError(Exception):
    """An error that stops the demo."""


class Cluster:
    """The demo's nodes. Their data is in `folder`, from which a later run resumes."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._ports: dict[str, int] = {}
        self._nodes: dict[str, subprocess.Popen[bytes]] = {}
        self._cleaner: subprocess.Popen[bytes] | None = None

    def url(self, box: str) -> str:
        return f"http://127.0.0.1:{self._ports[box]}"

    def start(self, *, fresh: bool = False) -> None:
        """Returns once all nodes accept jobs. `fresh` deletes the data of earlier demos first. Raises DemoError."""
        self._start_cleaner()
        cleanup.stop_all(self.folder)  # in case the cleaner of an earlier demo was killed too
        self._ports = _free_ports()
        if fresh:
            shutil.rmtree(self.folder, ignore_errors=True)
        self.folder.mkdir(parents=True, exist_ok=True)
        cores, memory = os.cpu_count() or 1, psutil.virtual_memory().total >> 20
        has = {"cpus": -(-cores // len(BOXES)), "memory_mb": max(memory // len(BOXES), 600), "gpus": []}
        (self.folder / "resources.yaml").write_text(yaml.safe_dump(has), encoding="utf-8")
        for box in BOXES:
            self.launch(box)
        until = time.monotonic() + START_SECONDS
        for box in BOXES:
            while not self._takes_work(box):
                if (code := self._nodes[box].poll()) is not None:
                    raise DemoError(f"{box} exited with code {code}; see {self.folder / box}.log")
                if time.monotonic() > until:
                    raise DemoError(f"{box} was not ready within {START_SECONDS:g} s; see {self.folder / box}.log")
                time.sleep(0.2)

    def _start_cleaner(self) -> None:
        """Starts the process that stops everything when the demo exits. It holds a lock until it is done, so that it
        cannot stop the nodes of the next demo in this folder."""
        self.folder.parent.mkdir(parents=True, exist_ok=True)
        until = time.monotonic() + ANSWER_SECONDS
        with Path(f"{self.folder}.lock").open("a") as lock:
            while not _try_lock(lock.fileno()):
                if time.monotonic() > until:
                    raise DemoError(f"another demo is running in {self.folder}; stop it first")
                time.sleep(0.2)
            self._cleaner = subprocess.Popen(
                [sys.executable, "-P", cleanup.__file__, str(self.folder)],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                pass_fds=[lock.fileno()],
                start_new_session=True,  # Ctrl-C must not interrupt it
            )

    def launch(self, box: str) -> None:
        """Starts one node process."""
        data = self.folder / box
        command = [
            *(sys.executable, str(ROOT / "scripts" / "p2p_orchestrator.py"), "--node-id", box, "--no-populate"),
            *("--port", str(self._ports[box]), "--resources", str(self.folder / "resources.yaml")),
            *("--peers", ",".join(f"127.0.0.1:{port}" for port in self._ports.values())),
            *("--data-dir", str(data), "--log-dir", str(data / "logs")),
            *("--jobs-file", str(ROOT / "config" / "jobs.yaml")),
        ]
        env = {name: value for name, value in os.environ.items() if not name.startswith(("P2P_", "RINGRIFT_"))}
        env[cleanup.MARK] = str(self.folder)
        with (self.folder / f"{box}.log").open("ab") as log:
            self._nodes[box] = subprocess.Popen(
                command,
                stdout=log,
                stderr=log,
                stdin=subprocess.DEVNULL,
                env=env,
                start_new_session=True,
                cwd=self.folder,
            )

    def _takes_work(self, box: str) -> bool:
        with contextlib.suppress(OSError):
            _ask(self.url(box), f"/nodes/{box}/undrain", {})  # the previous run's drain survives a restart
            _ask(self.url(box), "/ready")
            return True
        return False

    def ask(self, path: str, body: Json | None = None, *, key: str = "") -> Json:
        """Returns the response of the first node that responds. Raises DemoError."""
        until = time.monotonic() + ANSWER_SECONDS
        why: Exception | None = None
        while time.monotonic() < until:
            for box in BOXES:
                try:
                    return _ask(self.url(box), path, body, key=key)
                except (OSError, ValueError) as error:
                    why = error
            time.sleep(0.2)
        raise DemoError(f"no node responds: {why}; see {self.folder}/*.log")

    def kill_leader(self) -> str | None:
        """Kills the leader with SIGKILL and returns its name. Returns None if the cluster would not survive that."""
        voters = self.ask("/admin/voters")
        leader: str | None = voters["leader"]
        if leader is None or not voters["fault_tolerance"]["failures"]:
            return None
        self._nodes[leader].kill()
        self._nodes[leader].wait()
        return leader

    def drain(self) -> Iterator[int]:
        """Drains all nodes, and yields the number of running jobs until there are none."""
        for box in BOXES:
            self.ask(f"/nodes/{box}/drain", {})
        while running := self.ask("/work_queue_status")["in_progress"]:
            yield running
            time.sleep(0.5)

    def stop(self) -> None:
        """Stops the nodes, their runners and all jobs. If this call is interrupted, the cleaner still finishes."""
        if self._cleaner is not None:
            self._cleaner.communicate()
            if self._cleaner.returncode:  # it was killed
                cleanup.stop_all(self.folder)
        for node in self._nodes.values():
            node.poll()


def _try_lock(descriptor: int) -> bool:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _free_ports() -> dict[str, int]:
    """A port for each node: from `FIRST_PORT` upwards if available, otherwise any free one."""
    ports = {}
    with contextlib.ExitStack() as held:  # keeps the ports bound, so that none is chosen twice
        for port, box in enumerate(BOXES, FIRST_PORT):
            probe = held.enter_context(socket.socket())
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                probe.bind(("127.0.0.1", 0))
            ports[box] = int(probe.getsockname()[1])
    return ports


def _ask(url: str, path: str, body: Json | None = None, *, key: str = "") -> Json:
    headers = {"Content-Type": "application/json"} | ({"Idempotency-Key": key} if key else {})
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url + path, data=data, headers=headers)  # noqa: S310 - our own node
    with urllib.request.urlopen(request, timeout=10) as response:  # noqa: S310
        found: Json = json.load(response)
        return found
