"""The lab of one row: its limited links, their speed under plain TCP, and the evidence that is kept afterwards."""

from __future__ import annotations

import json
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from bench.goodput.cluster import install
from tests.lab.checkpoints import HOSTS, Run, Traffic
from tests.lab.lab import Lab

QUIET_SECONDS, QUIET_SHARE = 8, 0.02
SENDER = """
import socket, sys
with socket.create_server(("", 5201)) as server:
    print(flush=True)
    with server.accept()[0] as connection:
        for _ in range(int(sys.argv[1])):
            connection.sendall(bytes(1_000_000))
"""


class Link(NamedTuple):
    """What one checkpoint takes over plain TCP: the time T, and the bytes that the receiver's interface counts."""

    seconds: float
    bytes: int


@dataclass
class Bed:
    lab: Lab
    megabytes: int
    link: Link
    runs: list[Run] = field(default_factory=list)

    @property
    def size(self) -> int:
        return self.megabytes * 1_000_000

    def run(self, **options: Any) -> Run:
        patience = 180 + 15 * self.link.seconds
        self.runs.append(Run(self.lab, f"job-{len(self.runs) + 1}", self.megabytes, patience=patience, **options))
        return self.runs[-1]

    def received(self, traffic: Traffic) -> dict[str, float]:
        """Checkpoints by machine."""
        return {name: count / self.link.bytes for name, count in traffic.received().items()}

    def wait_until_quiet(self) -> None:
        """Wait until the hosts have stopped copying."""
        while True:
            traffic = Traffic(host for host in self.lab.hosts.values() if host.is_on)
            time.sleep(QUIET_SECONDS)
            if max(self.received(traffic).values()) * self.link.seconds < QUIET_SHARE * QUIET_SECONDS:
                return


@contextmanager
def bed(megabytes: int, megabits: int, release: str | None, link: Link | None, evidence: Path) -> Iterator[Bed]:
    """`link` is measured unless an earlier row has done so."""
    with Lab(HOSTS, preinstalled=True) as lab:
        install(lab, release)
        lab.up()
        for machine in (lab.laptop, *lab.hosts.values()):
            machine.limit_download(megabits=megabits)
        testbed = Bed(lab, megabytes, link or measure_link(lab, megabytes))
        try:
            yield testbed
        finally:
            _keep_evidence(testbed, evidence)
            for run in testbed.runs:
                run.close()


def measure_link(lab: Lab, megabytes: int) -> Link:
    host = next(iter(lab.hosts.values()))
    host.write({"sender.py": SENDER})
    with host.start(f"python3 sender.py {megabytes}", stdout=subprocess.PIPE) as sender:
        assert sender.stdout
        sender.stdout.readline()
        traffic, started = Traffic([lab.laptop]), time.monotonic()
        with lab.laptop.connect(host.address, 5201) as connection:
            while connection.recv(1 << 20):
                pass
        return Link(time.monotonic() - started, traffic.received()[lab.laptop.name])


def _keep_evidence(testbed: Bed, folder: Path) -> None:
    folder.mkdir(parents=True)
    for run in testbed.runs:
        (folder / f"{run.name}.log").write_text(run.output())
        (folder / f"{run.name}.json").write_text(json.dumps({"events": run.events(), **run.record()}, indent=1))
    for host in testbed.lab.hosts.values():
        if not host.is_on:
            host.power_on()
        shutil.copytree(host.path("p2p-fleet/logs"), folder / host.name)
