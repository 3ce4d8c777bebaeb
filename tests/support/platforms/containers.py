"""Private container engines and registries for tests on this machine. They need root."""

from __future__ import annotations

import json
import os
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

from tests.support.nodes import wait_until
from tests.support.patience import HUNG
from tests.support.platforms.programs import lack, needs
from tests.support.ports import free_port
from tests.support.servers import registry


class Engine(NamedTuple):
    name: str
    folder: Path  # has everything that it stores
    variables: dict[str, str]  # for a node that uses it

    def run(self, *words: str) -> str:
        return subprocess.check_output([self.name, *words], env=os.environ | self.variables, text=True)

    def containers(self) -> list[str]:
        return self.run("ps", "--all", "--format={{.Names}}").split()


@contextmanager
def engine(name: str) -> Iterator[Engine]:
    if os.geteuid() != 0:
        lack("a private container engine needs root")
    needs("runc")
    folder = Path(tempfile.mkdtemp(prefix="p2p-"))  # short, because it has sockets
    try:
        with {"docker": _docker, "podman": _podman}[name](folder) as variables:
            found = Engine(name, folder, variables | {"P2P_CONTAINER_ENGINE": name})
            try:
                yield found
            finally:
                if left := found.containers():
                    with suppress(subprocess.CalledProcessError):  # the engine may be removing them already
                        found.run("rm", "--force", *left)
    finally:
        for mount in ("storage/overlay", "run/netns/default", "data"):  # Podman makes the first, Docker the others
            subprocess.run(["umount", "--quiet", folder / mount], check=False, capture_output=True)
        shutil.rmtree(folder, ignore_errors=True)


@contextmanager
def _docker(folder: Path) -> Iterator[dict[str, str]]:
    tools = registry.tools()
    path = f"{tools}/usr/bin:{tools}/usr/sbin:{os.environ['PATH']}:/usr/sbin"
    variables = {"PATH": path, "DOCKER_HOST": f"unix://{folder}/docker.sock", "DOCKER_CONFIG": f"{folder}/client"}
    (folder / "daemon.json").write_text(json.dumps({"deprecated-key-path": f"{folder}/key.json"}))
    command = [
        *("dockerd", f"--config-file={folder}/daemon.json", f"--host={variables['DOCKER_HOST']}"),
        *(f"--data-root={folder}/data", f"--exec-root={folder}/run", f"--pidfile={folder}/pid"),
        *("--iptables=false", "--ip-forward=false", "--bridge=none"),
    ]
    # Without a bridge, the daemon would delete the docker0 interface of a daemon that this machine already runs.
    if Path("/sys/class/net/docker0").exists():
        lack("this machine has a Docker daemon of its own, which a second one would disturb")
    with _serving(command, folder / "daemon.log", env={**variables, "HOME": str(folder)}):
        ask = {"env": variables, "capture_output": True}
        wait_until(lambda: subprocess.run(["docker", "info"], check=False, **ask).returncode == 0, every=0.2)
        yield variables


@contextmanager
def _podman(folder: Path) -> Iterator[dict[str, str]]:
    needs("podman")
    files = {
        "CONTAINERS_CONF": f'[engine]\nruntime="runc"\ncgroup_manager="cgroupfs"\nevents_logger="none"\n'
        f'lock_type="file"\ntmp_dir="{folder}/tmp"\n',
        "CONTAINERS_STORAGE_CONF": f'[storage]\ndriver="overlay"\n'
        f'graphroot="{folder}/storage"\nrunroot="{folder}/run"\n',
        "CONTAINERS_REGISTRIES_CONF": '[[registry]]\nlocation="127.0.0.1"\ninsecure=true\n',
    }
    for variable, text in files.items():
        (folder / variable).write_text(text)
    yield {variable: str(folder / variable) for variable in files}


@contextmanager
def registry_of(storage: Path, *, private: bool = False) -> Iterator[str]:
    """Serves the images in `storage`, and yields its address."""
    port = free_port()
    storage.mkdir(exist_ok=True)
    file, passwords = storage / f"{port}.yaml", storage / "passwords" if private else None
    file.write_text(registry.configuration(storage, f"127.0.0.1:{port}", passwords))

    def listens() -> bool:
        with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
            return True
        return False

    with _serving([str(registry.tools() / "usr/bin/docker-registry"), "serve", str(file)], storage / f"{port}.log"):
        wait_until(listens)
        yield f"127.0.0.1:{port}"


@contextmanager
def _serving(command: Sequence[str], log: Path, **options: Any) -> Iterator[None]:
    with log.open("wb") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output, **options)
    try:
        yield
    finally:
        process.terminate()
        process.wait(HUNG)
