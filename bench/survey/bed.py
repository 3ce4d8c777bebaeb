"""A cluster for one subject at one size, on which rows run and are measured."""

from __future__ import annotations

import os
import re
import secrets
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from string import Template
from unittest.mock import patch

from bench.harness import ROOT, delete_run
from bench.peers.file_tasks import cpu_seconds
from bench.survey.browser import Browser
from bench.survey.relay import relay_to
from bench.survey.rows import Cost, Row, Subject
from tests.support.nodes import ClusterProcesses, runner_and_jobs

PATIENCE_SECONDS = 600.0
QUIET_SECONDS = 1.0
QUIET_SHARE = 0.05  # of a core, for each node
LONGEST_SETTLING_SECONDS = 30.0
SETTINGS = {"queue": {"lease_seconds": 3600}}  # scripted workers do not renew their leases
# A process inherits its parent's peak memory, so a small one starts the client.
METER = """
import os, sys
_, status, used = os.wait4(os.posix_spawnp("bash", ["bash", "-euc", sys.argv[1]], os.environ), 0)
print(f"\\n{used.ru_utime + used.ru_stime} {used.ru_maxrss}", file=sys.stderr)
sys.exit(status != 0)
"""
P2PCTL = "#!{python}\nimport sys\nfrom p2p.p2pctl import main\nsys.exit(main())\n"


class RowFailed(Exception):
    """A row's client has reported an error."""


class Bed:
    def __init__(self, cluster: ClusterProcesses, size: int, browser: Browser, cleanup: ExitStack) -> None:
        self.cluster, self.size, self.cleanup, self._browser = cluster, size, cleanup, browser
        self.folder = cluster.folder / "client"
        self.variables = {"N": str(size), "P2P_URL": cluster.all[0].url}
        self.pids: list[int] = []  # of the nodes and their runners
        self._idle_share = QUIET_SHARE * len(cluster.all)  # the lowest use of a core that was seen
        self._prepare_client()

    def _prepare_client(self) -> None:
        (programs := self.folder / "bin").mkdir(parents=True)
        (programs / "p2pctl").write_text(P2PCTL.format(python=sys.executable))
        (programs / "p2pctl").chmod(0o755)
        (self.folder / "header").write_text(f"Authorization: Bearer {self.cluster.token}" if self.cluster.token else "")
        self.variables |= {
            "PATH": os.pathsep.join([str(programs), str(Path(sys.executable).parent), os.environ["PATH"]]),
            "PYTHONPATH": str(ROOT),
            "HOME": str(self.folder),
            "RINGRIFT_CLUSTER_AUTH_TOKEN": self.cluster.token or "",
        }
        for node in self.cluster.all:
            node.environment |= {name: self.variables[name] for name in ("PATH", "PYTHONPATH")}

    def start(self) -> None:
        self.cluster.start(voters=len(self.cluster.all))
        self.find_leader()

    def find_leader(self) -> None:
        """Clients talk to the leader, so that neither size pays for forwarding."""
        if any(node.running for node in self.cluster.all):
            self.variables["P2P_URL"] = self.cluster.leader().url

    def measure(self, row: Row) -> Cost:
        """Runs a row. A write lasts until the nodes are quiet again."""
        memory = {pid: _reset_peak_mb(pid) for pid in self.pids}
        idle_share, started, url = self._idle_share, time.monotonic(), self.variables["P2P_URL"]

        def clock() -> float:
            return cpu_seconds(self.pids) - idle_share * (time.monotonic() - started)

        if row.is_write:
            before = clock()
            client_seconds, client_mb = self._run(row)
            self.settle()
            node_seconds = clock() - before
        else:
            with relay_to(int(url.rpartition(":")[2]), clock) as relay, patch.dict(self.variables, P2P_URL=relay.url):
                client_seconds, client_mb = self._run(row)
            node_seconds = relay.seconds
        node_mb = max((_memory_mb(pid, "VmHWM") - memory.get(pid, 0) for pid in self.pids), default=0)
        return Cost(max(node_seconds, 0) * 1000, client_seconds * 1000, node_mb, client_mb)

    def settle(self) -> None:
        """Waits until the nodes are quiet, and notes their processes and their idle use."""
        nodes = [node for node in self.cluster.all if node.running]
        self.pids = [node.process.pid for node in nodes if node.process]
        self.pids += [process.pid for process in runner_and_jobs(*nodes) if _is_runner(process.pid)]
        deadline = time.monotonic() + LONGEST_SETTLING_SECONDS
        while nodes:
            before, started = cpu_seconds(self.pids), time.monotonic()
            time.sleep(QUIET_SECONDS)
            share = (cpu_seconds(self.pids) - before) / (time.monotonic() - started)
            self._idle_share = min(share, self._idle_share)
            if share <= QUIET_SHARE * len(nodes) or time.monotonic() > deadline:
                return

    def shell(self, line: str) -> tuple[Path, float, float]:
        """Runs a line. Returns the file with its output, its CPU seconds and its peak memory in MB."""
        command = [sys.executable, "-ISc", METER, line]
        with (output := self.folder / "output").open("wb") as file:
            done = subprocess.run(
                command, cwd=self.folder, env=self.variables, stdin=subprocess.DEVNULL, stdout=file,
                stderr=subprocess.PIPE, text=True, timeout=PATIENCE_SECONDS, check=False,
            )  # fmt: skip
        *errors, seconds, kilobytes = done.stderr.split()
        if done.returncode:
            raise RowFailed(f"{line}: {' '.join(errors)[-500:]}")
        return output, float(seconds), int(kilobytes) / 1024

    def _run(self, row: Row) -> tuple[float, float]:
        """Returns the client's CPU seconds and its memory in MB."""
        if not isinstance(row.action, str):
            row.action(self)
            return 0, 0
        if row.interface == "dashboard":
            url = Template(f"$P2P_URL/dashboard{row.action}").safe_substitute(self.variables)
            visit = self._browser.visit(url, self.cluster.token)
            if visit.errors:
                raise RowFailed(f"{url}: {visit.errors[0]}")
            return visit.cpu_seconds, visit.heap_mb
        output, seconds, megabytes = self.shell(row.action)
        if row.into:
            self.variables[row.into] = output.read_text().split()[0]
        return seconds, megabytes


@contextmanager
def bed_for(subject: Subject, size: int, parent: str, browser: Browser) -> Iterator[Bed]:
    folder = Path(tempfile.mkdtemp(prefix="bench-survey-", dir=parent))
    with ExitStack() as cleanup:
        cleanup.callback(delete_run, folder)
        cluster = ClusterProcesses(folder, subject.nodes, flags=["--no-populate"], settings=SETTINGS)
        cleanup.enter_context(cluster)
        if subject.has_token:
            cluster.use_token(secrets.token_hex(32))
        bed = Bed(cluster, size, browser, cleanup)
        bed.start()
        bed.shell("p2pctl submit --wait --no-cwd -- true")
        yield bed


def _is_runner(pid: int) -> bool:
    try:
        return b"\0P2P_JOB_DIR=" not in b"\0" + Path(f"/proc/{pid}/environ").read_bytes()
    except OSError:
        return False


def _reset_peak_mb(pid: int) -> float:
    Path(f"/proc/{pid}/clear_refs").write_text("5")
    return _memory_mb(pid, "VmRSS")


def _memory_mb(pid: int, field: str) -> float:
    (kilobytes,) = re.findall(rf"{field}:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(kilobytes) / 1024
