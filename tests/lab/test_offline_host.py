"""Hosts without access to a server run jobs with its URL as an input. The laptop is the server."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from tests.lab.lab import eventually
from tests.lab.machine import Folder, Machine

SERVER, PORT = "203.0.113.2", 8043
ONLINE, OFFLINE = "box-2", ("box-1", "box-3")


@contextmanager
def serving(project: Folder, offline: list[Machine]) -> Iterator[None]:
    """Serves the project's folder, and drops the packets to that port from the offline hosts."""
    rules = [f"ip rule %s to {SERVER} dport {PORT} table 43", "ip route %s default dev lo table 43"]
    pid = project.run(f": >started; python3 -u -m http.server -b {SERVER} {PORT} >started 2>requests & echo $!")
    try:
        eventually(lambda: project.path("started").read_text())
        change_routes(offline, rules, "add")
        yield
    finally:
        project.run(f"kill {pid}")
        change_routes(offline, rules, "del")


def change_routes(hosts: list[Machine], rules: list[str], verb: str) -> None:
    for host in hosts:
        script = "; ".join(rule % verb for rule in rules)
        subprocess.run(["nsenter", f"-t{host._init}", "--net", "sh", "-ec", script], check=True)


def test_offline_hosts_get_a_url_from_another_host_and_the_server_is_asked_once(lab, project, hidden):
    project.write({"données.bin": "weights"})
    url = f"http://{SERVER}:{PORT}/données.bin"
    submit = f"p2pctl submit --wait --max-attempts 1 --input model={url}"
    with serving(project, [hidden, *(lab[name] for name in OFFLINE)]):
        direct = f"python3 -c \"import socket; socket.create_connection(('{SERVER}', {PORT}), 1)\""
        assert [lab[name].attempt(direct).returncode for name in (*OFFLINE, ONLINE)] == [1, 1, 0]
        assert project.run(f"{submit} --node {OFFLINE[0]} -- cat model") == "weights", "it is the first to need it"
        for name in (OFFLINE[1], ONLINE):
            assert project.run(f"{submit} --node {name} -- cat model") == "weights"
        downloads = [line for line in project.path("requests").read_text().splitlines() if '" 200 ' in line]
    assert [line.split()[0] for line in downloads] == ["203.0.113.12"]
    cleaned = json.loads(project.run(f"p2pctl nodes clean --json --caches {OFFLINE[0]}"))
    assert cleaned["cache_freed_bytes"] >= len("weights")
