"""A pool whose provider only stores the join command, so that a test runs it as the machine would."""

from __future__ import annotations

import contextlib
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any, Self

import psutil

from tests.support import cli, inside
from tests.support.nodes import NodeProcess, wait_until
from tests.support.patience import HUNG
from tests.support.processes import kill_all

NAME = "rented"
MARK = "POOL_TEST_FOLDER"  # every process of a machine inherits it


def bare_path(folder: Path, *more: str) -> Path:
    """A folder for PATH with the basic tools of a minimal image: no Python, and no package manager."""
    tools = "sh cat chmod cut env grep id mkdir mktemp rm sed sha256sum sleep tail timeout tr"
    folder.mkdir(exist_ok=True)
    for tool in [*tools.split(), *more]:
        if not (folder / tool).exists():
            (folder / tool).symlink_to(shutil.which(tool))
    return folder


class ManualPool:
    """`via` is any node of the cluster. As a context manager, it kills the processes of its machines on exit."""

    def __init__(self, folder: Path, via: NodeProcess, cache: Path, **client: str) -> None:
        self.folder, self.via, self.client = folder, via, client
        self.nodes, self._requests, self._cache = folder / "nodes", folder / "requests", cache
        self._seen: set[str] = set()
        self._started: list[subprocess.Popen[bytes]] = []
        self._requests.mkdir(parents=True)
        scripts = {
            "up": f'printf %s "$P2P_JOIN_COMMAND" > {folder}/$1 && mv {folder}/$1 {self._requests}',
            "down": f"rm -f {self._requests}/$1",
            "list": f"ls {self._requests}",
            "resources.yaml": "{cpus: 1, labels: {site: far}}",
        }
        for name, text in scripts.items():
            (folder / name).write_text(text)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        kill_all(self.processes)
        for process in self._started:
            process.wait(HUNG)

    def p2pctl(self, *words: object) -> cli.Said:
        return inside.p2pctl(*words, via=self.via, cwd=self.folder, **self.client)

    def add(self, *node_options: str, python: object = sys.executable, more: tuple[object, ...] = ()) -> cli.Said:
        options = [f"python={python}", f"folder={self.nodes}", f"cache={self._cache}", *node_options]
        return self.p2pctl(
            *("nodes", "pools", "add", NAME, "--provider", "command", "--resources", "resources.yaml"),
            *("--max", 2, *more),
            *("--up", "up", "--down", "down", "--list", "list"),
            *(word for option in options for word in ("--node-option", option)),
        )

    def submit(self, script: str, **job: Any) -> str:
        return self.via.submit(command=["sh", "-c", script], requires={"cpus": 1, "labels": {"site": "far"}}, **job)

    def next_request(self) -> tuple[str, str]:
        """The name and the join command of a machine that has not been returned yet."""
        name = min(wait_until(lambda: {path.name for path in self._requests.iterdir()} - self._seen))
        self._seen.add(name)
        return name, (self._requests / name).read_text()

    def is_requested(self, name: str) -> bool:
        return (self._requests / name).exists()

    def start(self, command: str, *options: str, **variables: str) -> subprocess.Popen[bytes]:
        """Runs a join command. `output` returns what the machines have printed."""
        env = cli.environment(P2P_CONTAINER_ENGINE="none", P2P_JOIN_COMMAND=command, **{MARK: str(self.folder)})
        env |= variables
        with (self.folder / "output").open("ab") as out:
            words = ["sh", "-c", f"exec {command} {shlex.join(options)}"]
            self._started.append(subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=out, stderr=out, env=env))
        return self._started[-1]

    def output(self) -> str:
        return (self.folder / "output").read_text()

    def wait_joined(self, name: str, process: subprocess.Popen[bytes]) -> dict[str, Any]:
        """Returns the node's row in ``/nodes``."""

        def row() -> dict[str, Any] | None:
            assert process.poll() in (None, 0), self.output()
            (pool,) = self.via.request("GET", "/pools")[1]["pools"]
            is_ready = any((machine["name"], machine["state"]) == (name, "ready") for machine in pool["machines"])
            return self.via.request("GET", "/nodes")[1]["nodes"].get(name) if is_ready else None

        return wait_until(row, longest=0.3)

    def processes(self) -> list[psutil.Process]:
        found = []
        for process in psutil.process_iter():
            with contextlib.suppress(psutil.Error):
                if process.environ().get(MARK) == str(self.folder) and process.status() != psutil.STATUS_ZOMBIE:
                    found.append(process)
        return found
