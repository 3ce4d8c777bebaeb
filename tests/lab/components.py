"""Runs a job with components through ``p2pctl run``, and watches its copies, for tests and `bench.components`."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

import psutil

from tests.lab.lab import Lab, eventually
from tests.lab.machine import Folder, Machine

SOURCES = {file.name: file.read_text() for file in Path(__file__).with_name("component_programs").glob("*.py")}
FINISHED = ("completed", "failed", "cancelled")
Record = dict[str, Any]
T = TypeVar("T")


class ComponentRun:
    """The job of the ``p2p.yaml`` among `files`, and the ``p2pctl run`` that follows it."""

    def __init__(self, lab: Lab, user: Machine, name: str, files: Mapping[str, str]) -> None:
        self.lab, self.name, self.project = lab, name, Folder(user, name)
        self.project.write(files)
        self._client = self.project.start(
            f"echo $$ > ../{name}.pid; exec p2pctl run --name {name} > ../{name}.log 2>&1"
        )
        self.id = eventually(self._find)
        self.ids: dict[str, str] = lab.job(self.id)["component"]["ids"]

    def _find(self) -> str | None:
        assert self._client.poll() is None, self.output()
        return next((job["id"] for job in self.lab.get("/jobs?limit=1000")["jobs"] if job["name"] == self.name), None)

    def output(self) -> str:
        """What ``run`` has printed."""
        return self.lab.laptop.path(f"{self.name}.log").read_text()

    def copies(self, *components: str) -> list[Record]:
        """The records of the copies of these components, or of all."""
        records: list[Record] = []
        for component in components or self.ids:
            record = self.lab.job(self.ids[component])
            members = range(record.get("count", 0))
            records += [self.lab.job(f"{record['id']}.{index}") for index in members] or [record]
        return records

    def attempts(self, component: str) -> list[int]:
        return [copy["attempt"] for copy in self.copies(component)]

    def stdout(self, copy: Record) -> str:
        """The output of the copy's newest attempt, from the disk of its host."""
        host = next(host for host in self.lab.machines if host.name == copy["worker"])
        return host.attempt(f"cat p2p-fleet/data/*/jobs/{copy['id']}.{copy['attempt']}/stdout").stdout

    def wait_until(self, condition: Callable[[], T | None]) -> T:
        """Return the first true value of `condition`. Fail with the job's state if ``run`` exits before that."""

        def check() -> T | None:
            has_exited = self._client.poll() is not None
            value = condition()
            assert value or not has_exited, f"run has exited with code {self._client.returncode}"
            return value

        try:
            return eventually(check)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self.describe()}") from error

    def wait_until_running(self) -> None:
        """Wait until every copy runs, on a host that is on."""
        on = {host.name for host in self.lab.machines if host.is_on}
        self.wait_until(lambda: all(copy["state"] == "running" and copy["worker"] in on for copy in self.copies()))

    def finish(self) -> None:
        """Wait for ``run`` to succeed, and then until nothing of the job is left in the queue or on a host."""
        self.wait_until(lambda: self._client.poll() == 0)
        self.wait_until_gone()

    def wait_until_gone(self) -> None:
        eventually(lambda: all(copy["state"] in FINISHED for copy in self.copies()))
        eventually(lambda: not self.processes())
        ports = {port for copy in self.copies() for port in copy["component"]["ports"]}
        eventually(lambda: not any(ports & _listening_ports(host) for host in self.lab.machines if host.is_on))

    def processes(self) -> list[psutil.Process]:
        """The processes of all copies, on the hosts that are on."""
        found = []
        for process in (line for host in self.lab.machines if host.is_on for line in host.processes()):
            with suppress(psutil.Error):
                if process.environ().get("P2P_JOB_ID", "").partition(".")[0] in self.ids.values():
                    found.append(process)
        return found

    def describe(self) -> str:
        """What a user would look at to understand the job's state."""
        parts = [self.output()[-3_000:], self.project.attempt(f"p2pctl why {self.id} 2>&1").stdout]
        for copy in self.copies():
            parts.append(self.project.attempt(f"p2pctl job {copy['id']}; p2pctl logs {copy['id']} 2>&1 | tail").stdout)
        return "\n".join(parts)

    def close(self) -> None:
        if self._client.poll() is None:
            self.project.attempt(f"kill $(cat ../{self.name}.pid); p2pctl cancel {self.id}")
            self._client.wait()


def _listening_ports(host: Machine) -> set[int]:
    return {int(port, 16) for port in re.findall(r":(\w{4}) \w+:0000 0A ", host.run("cat /proc/net/tcp*"))}
