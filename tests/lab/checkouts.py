"""An operator who has only ssh and curl, and whose hosts run their nodes from checkouts."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path
from typing import Any

from tests.lab.lab import PORT, Lab, eventually
from tests.lab.machine import Machine
from tests.support.repository import GIT, ROOT

PROGRAMS = Path(__file__).with_name("self_play_programs")
AS_IN_GUIDE = "--cacert ca.pem -H @header"  # the guide's first commands write both files


def clone(machine: Machine, folder: str) -> None:
    listed = subprocess.check_output([*GIT, "ls-files", "-z", "--cached", "--others", "--exclude-standard"])
    names = [name for name in listed.decode().split("\0") if (ROOT / name).is_file()]
    machine.write({f"{folder}/{name}": (ROOT / name).read_bytes() for name in names})


class Operator:
    """Each host has a checkout in ``~/p2p``, and the laptop has the programs in ``~/game``. Host names resolve."""

    def __init__(self, lab: Lab) -> None:
        self.lab, self.hosts = lab, list(lab.hosts)
        self._functions: list[str] = []
        for machine in (lab.laptop, *lab.machines):
            with machine.path("/etc/hosts").open("a") as file:
                file.writelines(f"{host.address} {host.name}\n" for host in lab.machines)
        for host in lab.machines:
            clone(host, "p2p")
        lab.laptop.write({f"game/{file.name}": file.read_text() for file in PROGRAMS.glob("*.py")})

    def type(self, commands: str) -> str:
        """Run commands on the laptop. Shell functions stay defined, as in one terminal."""
        output = self.lab.laptop.run("\n".join([*self._functions, commands]))
        self._functions += re.findall(r"^\w+\(\) \{.*$", commands, re.MULTILINE)
        return output

    def edit(self, name: str, old: str, new: str) -> None:
        file = self.lab.laptop.path(name)
        assert old in file.read_text(), f"{name} has no {old!r}"
        file.write_text(file.read_text().replace(old, new))

    def get(self, path: str, host: str = "box-1") -> Any:
        """Return a node's response. Waits while it cannot respond, as during an election."""
        retries = "--retry 100 --retry-delay 1 --retry-connrefused"
        return json.loads(self.type(f"curl -fsS {retries} {AS_IN_GUIDE} 'https://{host}:{PORT}{path}'"))

    def post(self, path: str, host: str = "box-1", **body: Any) -> Any:
        data = f"-H 'Content-Type: application/json' -d '{json.dumps(body)}'"
        return json.loads(self.type(f"curl -sS --fail-with-body {AS_IN_GUIDE} {data} 'https://{host}:{PORT}{path}'"))

    def leader(self) -> str:
        return eventually(lambda: self.get("/status?brief=1")["leader_id"])

    def kill(self, host: str, signal: str) -> None:
        self.type(f"ssh {host} 'pid=$(cat p2p/data/*/node.lock); kill -{signal} $pid; tail -f --pid $pid /dev/null'")

    def start_from_home(self, host: str) -> None:
        self.type(f"ssh {host} 'nohup p2p/.venv/bin/python p2p/scripts/p2p_orchestrator.py >> p2p/logs/p2p.log 2>&1 &'")
        self.get("/ready", host)

    def newest_number(self, host: str = "box-1") -> int:
        return max(job["number"] for job in self.get("/jobs?limit=5", host)["jobs"])

    def reports(self, kind: str, *, after: int = 0, host: str = "box-1") -> list[dict[str, Any]]:
        """What the completed jobs of a kind printed, oldest first. `after` is a job's number."""
        jobs = self.get(f"/jobs?kind={kind}&state=completed&limit=1000", host)["jobs"]
        return [self.get(f"/jobs/{job['id']}/logs", host) for job in reversed(jobs) if job["number"] > after]

    def wait_for_completion(self, kind: str, host: str = "box-1") -> None:
        """Wait until a job of this kind has been submitted and has completed."""
        newest, path = self.newest_number(host), f"/jobs?kind={kind}&state=completed&limit=1"
        eventually(lambda: any(job["number"] > newest for job in self.get(path, host)["jobs"]))

    def alerts(self, host: str = "box-1") -> dict[str, str]:
        """The messages of the alerts whose cause persists, by name."""
        found: dict[str, str] = {}
        for row in self.get("/alerts", host)["alerts"]:
            if not row["over"]:
                found[row["alert"]] = f"{found.get(row['alert'], '')}{row['message']}\n"
        return found

    def wait_for_alert(self, name: str, *words: str) -> None:
        """Wait until every node shows this alert, with these words."""
        try:
            for host in self.hosts:
                eventually(lambda host=host: all(word in self.alerts(host).get(name, "") for word in words))
        finally:
            print(f"waited for {name}:", json.dumps(self.alerts(), indent=2))
