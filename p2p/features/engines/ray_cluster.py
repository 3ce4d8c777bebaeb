"""Ray: the head on rank 0 and a Ray node on every other rank, each with the job's resources. See `start_ray`.

Its gRPC connections use mutual TLS, and its HTTP servers require a token. Ray's variables name both, so the driver
needs no arguments.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import shutil
import socket
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import psutil

from p2p.features.engines import credentials
from p2p.features.engines.driver import DriverCommand
from p2p.features.engines.job import EngineMember

# The paths of sockets must be short, and those of jobs are not. A confined job may have only its own part of /tmp.
LINKS = Path(os.environ.get("P2P_TMP_DIR", "/tmp"))  # noqa: S108
STORE_SHARE = 0.3  # of the job's memory, for objects that tasks share; Ray's own default
LEAST_STORE_MB = 80  # Ray's minimum
TOKEN = "RAY_AUTH_TOKEN"  # noqa: S105 - the name of the variable
_START = Path(__file__).with_name("start_ray.py")
_ALL_THERE = """
import pathlib, sys, time, ray
found = ray.init(sys.argv[1], log_to_driver=False, logging_level="warning")
pathlib.Path(sys.argv[3]).write_text(found.dashboard_url or "")
while sum(node["Alive"] for node in ray.nodes()) < int(sys.argv[2]):
    time.sleep(0.1)
"""


class RayCluster:
    title, module, package = "Ray", "ray", "ray"
    oldest: tuple[int, ...] = (2, 54)  # 2.52 has tokens, but its agents accept jobs without one

    def __init__(self, member: EngineMember, driver: DriverCommand) -> None:
        self._member, self._python, self._modules = member, driver.python, driver.module_path
        self._folder = member.folder / "ray"
        self._link = LINKS / f"p2p-ray-{secrets.token_hex(4)}"  # a short path to that folder
        self._known_token = os.environ.get(TOKEN)  # lets the user log in to the dashboard
        self._token = self._known_token or secrets.token_hex(32)
        self._dashboard = member.folder / "ray-dashboard"  # has the dashboard's URL, if there is one
        self._authority, self._pem = member.folder / "ray-ca.pem", member.folder / "ray-tls.pem"

    def environment(self, welcome: dict[str, Any]) -> dict[str, str]:
        return {
            "RAY_AUTH_MODE": "token",
            TOKEN: welcome.get("token", self._token),
            **self._tls(),
            "RAY_USAGE_STATS_ENABLED": "0",
            "RAY_ENABLE_UV_RUN_RUNTIME_ENV": "0",  # every node already has the environment and the files
            "PYTHONPATH": self._modules,
            # Without this, Ray replaces 127.0.0.1 with another address of the machine.
            **({"RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0"} if self._member.on_loopback else {}),
        }

    def head(self, host: str) -> list[str]:
        """The head picks a free port and writes it to a file."""
        return [*self._start(host), "--head", "--port", "0"]

    def welcome(self) -> dict[str, Any] | None:
        try:
            address = (self._folder / "ray_current_cluster").read_text().strip()
        except OSError:
            return None
        return {"address": address, "token": self._token} if address else None

    def worker(self, welcome: dict[str, Any], host: str) -> list[str]:
        if self._member.rank == 0:
            return []
        return [*self._start(host), "--address", welcome["address"]]

    def all_there(self, welcome: dict[str, Any]) -> list[str]:
        return [*self._python, "-c", _ALL_THERE, welcome["address"], str(self._member.size), str(self._dashboard)]

    def driver(self, welcome: dict[str, Any]) -> dict[str, str]:
        return {"RAY_ADDRESS": welcome["address"], **self.environment(welcome)}  # `ray.init()` reads them

    def described(self, welcome: dict[str, Any]) -> str:
        said = f"Ray's head is {welcome['address']} on {self._member.node}"
        port = self._dashboard.read_text().rpartition(":")[2]
        if not port:
            return said
        wants = "" if self._known_token else f", which asks for a token: submit the job with --env {TOKEN}=…"
        return f"{said}; dashboard: p2pctl jobs port-forward {self._member.job} {port}{wants}"

    def clean_up(self) -> None:
        """Also removes the dangling links of members that were killed."""
        for path in (self._link, self._dashboard, self._authority, self._pem):
            path.unlink(missing_ok=True)
        shutil.rmtree(self._folder, ignore_errors=True)
        for link in LINKS.glob("p2p-ray-*"):
            if link.is_symlink() and not link.exists():
                with contextlib.suppress(OSError):  # it is another user's
                    link.unlink()

    def _tls(self) -> dict[str, str]:
        """Writes the certificates if necessary, and returns the variables that name them."""
        if not self._pem.exists():
            authority, own = credentials.grpc_pems(self._member.key, "ray", _addresses_of_machine())
            credentials.write_private(self._authority, authority)
            credentials.write_private(self._pem, own)
        files = {"CA_CERT": self._authority, "SERVER_CERT": self._pem, "SERVER_KEY": self._pem}
        return {"RAY_USE_TLS": "1", **{f"RAY_TLS_{name}": str(path) for name, path in files.items()}}

    def _start(self, host: str) -> list[str]:
        """Each member needs its own folder, because concurrent starts would choose the same file names."""
        self._folder.mkdir(exist_ok=True)
        self._link.symlink_to(self._folder)
        member = self._member
        store = max(int(member.memory_mb * STORE_SHARE), LEAST_STORE_MB)
        memory = ["--object-store-memory", str(store << 20), "--memory", str(max(member.memory_mb - store, 1) << 20)]
        return [
            *(*self._python, str(_START), "--logging-level", "warning", "start", "--block", *_own_address(host)),
            *("--temp-dir", str(self._link)),
            *("--num-cpus", str(member.cpus), "--num-gpus", str(member.gpus)),
            *("--min-worker-port", "0", "--max-worker-port", "0"),  # any free ones
            *(memory if member.memory_mb else []),
        ]


def _addresses_of_machine() -> list[str]:
    """All of them, because some of Ray's processes choose their address themselves."""
    found = (entry for entries in psutil.net_if_addrs().values() for entry in entries)
    own = (entry.address.partition("%")[0] for entry in found if entry.family in (socket.AF_INET, socket.AF_INET6))
    return sorted({"127.0.0.1", "::1", *own})


def _own_address(host: str) -> list[str]:
    """Ray listens on all interfaces unless its address is exactly 127.0.0.1."""
    address = ip_address(host)
    if address.is_unspecified:
        return []
    return ["--node-ip-address", "127.0.0.1" if address.is_loopback else host]
