"""Dask: a scheduler on rank 0, and on every rank a worker with a thread for each core of the job.

All connections use mutual TLS. Dask's configuration variables name the certificate, so the driver needs no arguments.

A program outside the job cannot connect. A driver that uses another cluster with TLS must pass that cluster's
``Security`` to ``Client``. The job's memory is the worker's limit, so the driver needs memory in addition, and the
job's GPUs are the worker resource ``GPU``.
"""

from __future__ import annotations

import json
from typing import Any

from p2p.features.engines import credentials
from p2p.features.engines.driver import DriverCommand
from p2p.features.engines.job import EngineMember

HTTP_ADDRESS = "127.0.0.1:0"  # Dask's HTTP servers have no authentication
_TLS_SETTINGS = (
    "CA_FILE",
    *(f"{role}__{part}" for role in ("SCHEDULER", "WORKER", "CLIENT") for part in ("CERT", "KEY")),
)
_ALL_THERE = """
import sys
from distributed import Client
with Client(sys.argv[1], timeout=60) as client:
    client.wait_for_workers(int(sys.argv[2]))
"""


class DaskCluster:
    title, module, package = "Dask", "distributed", "dask[distributed]"
    oldest: tuple[int, ...] = ()

    def __init__(self, member: EngineMember, driver: DriverCommand) -> None:
        self._member, self._python, self._modules = member, driver.python, driver.module_path
        self._file = member.folder / "dask-scheduler.json"
        self._pem = member.folder / "dask-tls.pem"

    def environment(self, welcome: dict[str, Any]) -> dict[str, str]:
        # Dask's startup messages would bury the driver's output.
        return {"DASK_LOGGING__DISTRIBUTED": "warning", "PYTHONPATH": self._modules, **self._tls()}

    def head(self, host: str) -> list[str]:
        """The scheduler picks a free port and writes it to a file."""
        return [
            *(*self._python, "-m", "distributed.cli.dask_scheduler"),
            *("--host", host, "--port", "0", "--protocol", "tls", "--dashboard-address", HTTP_ADDRESS),
            *("--scheduler-file", str(self._file)),
        ]

    def welcome(self) -> dict[str, Any] | None:
        try:
            said = json.loads(self._file.read_text())
        except (OSError, ValueError):
            return None  # missing or partly written
        port, host = said["address"].rpartition(":")[2], self._member.address
        named = f"[{host}]" if ":" in host else host
        return {"address": f"tls://{named}:{port}", "dashboard": said["services"].get("dashboard")}

    def worker(self, welcome: dict[str, Any], host: str) -> list[str]:
        member = self._member
        return [
            *(*self._python, "-m", "distributed.cli.dask_worker", welcome["address"]),
            *("--host", host, "--name", member.node, "--nthreads", str(member.cpus)),
            *("--no-dashboard", "--dashboard-address", HTTP_ADDRESS),  # it still serves metrics
            *(["--memory-limit", f"{member.memory_mb}MiB"] if member.memory_mb else []),
            *(["--resources", f"GPU={member.gpus}"] if member.gpus else []),
            *("--local-directory", str(member.folder)),
        ]

    def all_there(self, welcome: dict[str, Any]) -> list[str]:
        return [*self._python, "-c", _ALL_THERE, welcome["address"], str(self._member.size)]

    def driver(self, welcome: dict[str, Any]) -> dict[str, str]:
        return {"DASK_SCHEDULER_ADDRESS": welcome["address"], **self._tls()}  # `Client()` reads them

    def described(self, welcome: dict[str, Any]) -> str:
        port = welcome["dashboard"]
        seen = f"; dashboard: p2pctl jobs port-forward {self._member.job} {port}" if port else ""
        return f"Dask's scheduler is {welcome['address']} on {self._member.node}{seen}"

    def clean_up(self) -> None:
        self._file.unlink(missing_ok=True)
        self._pem.unlink(missing_ok=True)

    def _tls(self) -> dict[str, str]:
        """Writes the certificate if necessary, and returns the variables that name it. They omit
        ``require-encryption``, which would also apply to a `LocalCluster` that the driver starts."""
        if not self._pem.exists():
            credentials.write_private(self._pem, credentials.pem(self._member.key, "dask"))
        return {f"DASK_DISTRIBUTED__COMM__TLS__{name}": str(self._pem) for name in _TLS_SETTINGS}
