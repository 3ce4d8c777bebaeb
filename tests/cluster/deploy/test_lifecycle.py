"""Three hosts behind real ssh servers, with a laptop that disconnects, a broken release and a lost host. The commands'
decisions are tested in tests/unit/p2p/deploy."""

from __future__ import annotations

import contextlib
import http.client
import itertools
import shutil
import ssl
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest

from coordination.removal import is_removed
from p2p.deploy import inventory, package, wheels
from p2p.deploy.certificates import DAY, authority_of, names_of
from tests.support.long_job import LongJob
from tests.support.nodes import ROOT, UNKNOWN, wait_until
from tests.support.ports import free_port
from tests.support.processes import words_of
from tests.support.servers.sshd import FleetOfHosts

pytestmark = pytest.mark.campaign("crashes")
NODE = b"scripts.p2p_orchestrator"


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FleetOfHosts]:
    """A running cluster of three hosts, without TLS until `turned`."""
    with FleetOfHosts(tmp_path_factory.mktemp("fleet")) as made:
        made.body["tls"] = False
        made("up")
        yield made


def rows(told: dict[str, Any]) -> dict[str, dict[str, Any]]:
    """The node rows in a command's JSON output, by host."""
    return {row["host"]: row for row in told["nodes"]}


def all_ready(fleet: FleetOfHosts) -> bool:
    with contextlib.suppress(*UNKNOWN):
        return all(fleet.ask("GET", "/ready", host=host)[0] == 200 for host in fleet.body["hosts"])
    return False


def test_up_forms_a_cluster_and_stores_the_token_in_one_file_per_host(fleet: FleetOfHosts) -> None:
    told = rows(fleet.json("up"))
    assert all((row["ready"], row["service"], row["state"]) == (True, "nohup", "alive") for row in told.values())
    assert sorted(row["role"] for row in told.values()) == ["follower", "follower", "leader"]
    assert len(fleet.ask("GET", "/admin/voters")[1]["voters"]) == 3
    for server in fleet.servers.values():  # includes logs, databases and releases
        files = [path for path in server.folder.rglob("*") if path.is_file() and not path.is_symlink()]
        holders = [path for path in files if fleet.token.encode() in path.read_bytes()]
        assert holders == [server.folder / "config/token"]
    for process in fleet.processes():
        with contextlib.suppress(psutil.Error):
            assert fleet.token not in " ".join([*process.cmdline(), *process.environ().values()])


class Writer:
    """Submits jobs continuously, through each node in turn, and records the acknowledged ones."""

    def __init__(self, fleet: FleetOfHosts) -> None:
        self._fleet, self._over = fleet, threading.Event()
        self._thread = threading.Thread(target=self._write)
        self.acknowledged: list[str] = []

    def __enter__(self) -> Writer:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._thread.join()

    def _write(self) -> None:
        body = {"command": ["true"], "requires": {"labels": {"never": "placed"}}}
        hosts = itertools.cycle(self._fleet.ports)
        for number in itertools.count():
            while not self._over.wait(0.1):
                with contextlib.suppress(*UNKNOWN, ValueError):
                    host, key = next(hosts), f"{id(self)}-{number}"
                    status, told = self._fleet.ask("POST", "/jobs", body, host=host, key=key)
                    if status in (200, 201):
                        self.acknowledged.append(told["id"])
                        break
            if self._over.is_set():
                return

    def lost(self) -> list[str]:
        return [job for job in self.acknowledged if self._fleet.ask("GET", f"/jobs/{job}")[0] != 200]


@pytest.fixture(scope="module")
def release(tmp_path_factory: pytest.TempPathFactory) -> str:
    """A copy of this checkout with version 0.1.1, which exits immediately if BROKEN is set."""
    folder = tmp_path_factory.mktemp("release")
    for name in wheels.sources(ROOT):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, folder / name)
    project = folder / "pyproject.toml"
    text = project.read_text()
    project.write_text(text.replace(f'version = "{package.of_tree(ROOT).version}"', 'version = "1.1.1"', 1))
    with (folder / "scripts/__init__.py").open("a") as first:  # the first module that a node imports
        first.write('\nimport os, sys\nif "BROKEN" in os.environ:\n    sys.exit("this release is broken here")\n')
    return str(folder)


def test_upgrade_that_fails_on_one_host_resumes_after_the_fix_without_loss(
    fleet: FleetOfHosts, release: str, tmp_path: Path
) -> None:
    job = LongJob(fleet.ask, tmp_path)
    before = rows(fleet.json("status"))
    first, second = sorted(host for host, row in before.items() if row["role"] == "follower")
    fleet.body["hosts"][second]["env"] = {"BROKEN": "1"}
    with Writer(fleet) as writer:
        said = fleet("upgrade", "--package", release, code=1)
        assert f"{second} did not come back" in said and "this release is broken here" in said
        after = rows(fleet.json("status"))
        assert after[first]["version"] == "1.1.1" and all(row["ready"] for row in after.values())
        assert after[second]["release"] == before[second]["release"]
        del fleet.body["hosts"][second]["env"]
        told = fleet.json("upgrade", "--package", release)
        count = len(writer.acknowledged)
        wait_until(lambda: len(writer.acknowledged) > count)
    assert second in told["done"] and first not in told["done"]
    assert {(row["version"], row["release"]) for row in told["nodes"]} == {("1.1.1", told["release"])}
    assert count and writer.lost() == []
    assert job.end()["attempt"] == 1


def test_losing_the_laptop_during_a_restart_leaves_no_node_stopped(fleet: FleetOfHosts) -> None:
    before = fleet.pids()
    with fleet.start("restart") as order:
        wait_until(lambda: not all(psutil.pid_exists(pid) for pid in before.values()))
        order.process.kill()
        order.process.wait()
    wait_until(lambda: fleet.pids() != before and all_ready(fleet))


@pytest.fixture(scope="module")
def turned(fleet: FleetOfHosts, release: str, tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    """Switch the cluster to TLS while a job runs, and return the output of `up`."""
    job = LongJob(fleet.ask, tmp_path_factory.mktemp("turned"))
    assert "1 job is running (1 on h" in fleet("down", code=1)
    assert "1 job is still running without a node" in fleet("down", "--keep-jobs")
    assert job.process.is_running() and not [p for p in fleet.processes() if NODE in words_of(p.pid).split(b"\0")]
    fleet.body["tls"] = True
    told = fleet.json("up", "--package", release)
    assert sum(row["jobs"] for row in told["nodes"]) == 1
    assert job.end()["attempt"] == 1
    return told


def test_fleet_with_its_own_ca_serves_plain_http_through_a_tunnel(fleet: FleetOfHosts, turned: dict[str, Any]) -> None:
    assert all(row["ready"] and row["own_ca"] for row in turned["nodes"])
    assert [row["state"] for row in fleet.ask("GET", "/admin/voters")[1]["voters"]] == ["alive"] * 3
    port = free_port()
    with fleet.start("tunnel", "--limit", "h2", "--port", str(port)) as tunnel:
        tunnel.says(f"is at http://127.0.0.1:{port}/dashboard")
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
            connection.request("GET", "/dashboard")
            assert connection.getresponse().status == 200


def test_certificate_renewed_by_up_is_served_without_a_restart(
    fleet: FleetOfHosts, turned: dict[str, Any], release: str
) -> None:
    hosts, before = inventory.load(fleet.file), fleet.pids()
    authority = authority_of(hosts)
    assert authority is not None
    place = fleet.servers["h2"].folder / "config/node.pem"
    place.write_bytes(authority.issue("h2", names_of(hosts.hosts[1]), valid=10 * DAY))
    told = fleet.json("up", "--package", release)
    assert "issued a certificate" in told["hosts"]["h2"][0] and told["notes"] == []
    served = ("127.0.0.1", fleet.ports["h2"])
    wait_until(lambda: ssl.get_server_certificate(served).strip() in place.read_text())
    assert fleet.pids() == before


def test_lost_host_is_removed_without_a_restart(fleet: FleetOfHosts, turned: dict[str, Any]) -> None:
    gone = fleet.servers["h3"]
    gone.stop()
    for process in fleet.processes():
        with contextlib.suppress(psutil.Error):
            if str(gone.folder) in " ".join([*process.cmdline(), process.cwd()]):
                process.kill()
    wait_until(lambda: fleet.ask("GET", "/status")[1]["peers"]["h3"]["state"] != "alive")
    before = fleet.pids()
    assert "voters: h1, h2" in fleet("remove", "h3")
    assert is_removed(fleet.ask("GET", "/nodes")[1]["nodes"]["h3"])
    del fleet.body["hosts"]["h3"]
    assert fleet.json("up")["hosts"] == {"h1": ["wrote peers"], "h2": ["wrote peers"]} and fleet.pids() == before
