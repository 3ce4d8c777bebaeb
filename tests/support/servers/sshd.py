"""Real ssh servers on loopback. Each acts as a fleet host, with its own port, host key and folder.

They run as the current user, with or without root, and have no PAM or sftp subsystem. They ignore the machine's ssh
configuration, and their empty home directories keep shells from reading any profile. Processes started through them are
found by their folder and killed at teardown.
"""

from __future__ import annotations

import contextlib
import getpass
import http.client
import json
import os
import socket
import ssl
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Self

import psutil
import yaml

from tests.support.fleet_cli import FleetCommand
from tests.support.nodes import wait_until
from tests.support.patience import HUNG
from tests.support.platforms.programs import needs
from tests.support.ports import free_port
from tests.support.processes import kill_all

PYTHON = sys.executable


class Sshd:
    """One server. Its host's node is installed in `folder`, and `prefix` is prepended to its command."""

    def __init__(self, folder: Path, authorized: Path, prefix: Sequence[str] = ()) -> None:
        self._prefix = list(prefix)
        self.folder, self.port = folder, free_port()
        self._own = folder.parent / f"{folder.name}.sshd"
        self._own.mkdir(parents=True)
        self.key = keygen(self._own / "host_key")
        (self._own / "config").write_text(
            f"Port {self.port}\nListenAddress 127.0.0.1\nHostKey {self.key}\nPidFile {self._own}/pid\n"
            f"AuthorizedKeysFile {authorized}\nUsePAM no\nStrictModes no\nPasswordAuthentication no\n"
            "KbdInteractiveAuthentication no\nPermitRootLogin yes\nMaxStartups 200\nMaxSessions 200\nLogLevel ERROR\n"
            f"SetEnv HOME={self._own}\n"
        )
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        if os.geteuid() == 0:
            Path("/run/sshd").mkdir(mode=0o755, exist_ok=True)
        command = [*self._prefix, needs("sshd"), "-D", "-e", "-f", str(self._own / "config")]
        with (self._own / "log").open("ab") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log, stdin=subprocess.DEVNULL)

        def listens() -> bool:
            assert self.process is not None and self.process.poll() is None, (self._own / "log").read_text()
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.port), 1):
                return True
            return False

        wait_until(listens)

    def known(self) -> str:
        """Its line of known_hosts."""
        kind, key = Path(f"{self.key}.pub").read_text().split()[:2]
        return f"[127.0.0.1]:{self.port} {kind} {key}\n"

    def stop(self) -> None:
        if self.process is not None:
            self.process.terminate()
            self.process.wait(HUNG)


def keygen(path: Path) -> Path:
    subprocess.run([needs("ssh-keygen"), "-q", "-t", "ed25519", "-N", "", "-f", str(path)], check=True)
    return path


class FleetOfHosts:
    """`n` servers and their inventory. ``fleet("up")`` runs ``p2pctl fleet up`` in a separate process."""

    def __init__(self, folder: Path, n: int = 3, *, prefix: Sequence[str] = ()) -> None:
        self.folder = folder
        needs("sshd")
        self.user_key = keygen(folder / "user_key")
        self.known_hosts = folder / "known_hosts"
        self.token_file = folder / "token"
        self.file = folder / "hosts.yaml"
        self.servers = {f"h{i + 1}": Sshd(folder / f"h{i + 1}", folder / "user_key.pub", prefix) for i in range(n)}
        self.ports = {name: free_port() for name in self.servers}
        self.known_hosts.write_text("".join(server.known() for server in self.servers.values()))
        self.body: dict[str, Any] = {
            "known_hosts": str(self.known_hosts),
            "ssh_config": os.devnull,
            "settings": {"host": "127.0.0.1", "cluster": {"young_steady_seconds": 0.3}},
            "defaults": {
                "address": "127.0.0.1",
                "user": getpass.getuser(),
                "key": str(self.user_key),
                "python": PYTHON,
                "reuse_packages": True,
                "service": "nohup",
                "resources": {"cpus": 2, "memory_mb": 2000, "gpus": []},
            },
            "hosts": {
                name: {"port": server.port, "p2p_port": self.ports[name], "dir": str(server.folder)}
                for name, server in self.servers.items()
            },
        }

    def __enter__(self) -> Self:
        for server in self.servers.values():
            server.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.destroy()

    def write(self) -> None:
        self.file.write_text(yaml.safe_dump(self.body))

    def start(self, *words: str) -> FleetCommand:
        """Starts a command without waiting for it."""
        self.write()
        return FleetCommand([words[0], "--inventory", str(self.file), *words[1:]])

    def __call__(self, *words: str, code: int = 0) -> str:
        """Runs a command and returns both output streams. Fails the test unless it exits with `code`."""
        with self.start(*words) as order:
            return order.end(code)

    def json(self, *words: str, code: int = 0) -> dict[str, Any]:
        with self.start(words[0], "--json", *words[1:]) as order:
            order.end(code)
            return dict(json.loads(order.out))

    def ask(self, method: str, path: str, body: Any = None, *, host: str = "h1", key: str = "") -> tuple[int, Any]:
        """Sends a request to a host's node and returns the status and JSON."""
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
        if key:
            headers["Idempotency-Key"] = key
        with contextlib.closing(self.connected(self.ports[host])) as connection:
            connection.request(method, path, body=None if method == "GET" else json.dumps(body or {}), headers=headers)
            response = connection.getresponse()
            return response.status, json.loads(response.read())

    def connected(self, port: int) -> http.client.HTTPConnection:
        if self.body.get("tls") is False:
            return http.client.HTTPConnection("127.0.0.1", port, timeout=HUNG)
        trust = ssl.create_default_context(cafile=str(self.ca))
        trust.verify_flags |= ssl.VERIFY_X509_STRICT  # the default since Python 3.13
        return http.client.HTTPSConnection("127.0.0.1", port, timeout=HUNG, context=trust)

    def pids(self) -> dict[str, int]:
        """The nodes' pids, from their lock files."""
        return {host: int((s.folder / f"data/{host}/node.lock").read_text() or 0) for host, s in self.servers.items()}

    @property
    def ca(self) -> Path:
        """The CA certificate of a fleet with TLS."""
        return self.folder / "tls/ca.pem"

    @property
    def token(self) -> str:
        return self.token_file.read_text().strip()

    def processes(self) -> list[psutil.Process]:
        """All processes in the hosts' folders: keepers, nodes, runners and jobs."""
        folders = tuple(f"{server.folder}/" for server in self.servers.values())
        found = []
        for process in psutil.process_iter():
            with contextlib.suppress(psutil.Error):
                words = [f"{word}/" for word in process.cmdline()]
                words += [f"{value}/" for value in process.environ().values()]
                words.append(f"{process.cwd()}/")
                if any(word.startswith(folders) for word in words) and process.status() != psutil.STATUS_ZOMBIE:
                    found.append(process)
        return found

    def destroy(self) -> None:
        for server in self.servers.values():
            server.stop()
        kill_all(self.processes)
