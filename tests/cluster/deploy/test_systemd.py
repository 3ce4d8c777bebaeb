"""``p2pctl fleet`` with a real systemd, which runs as process 1 in the test's own namespaces. Needs root."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.long_job import LongJob
from tests.support.nodes import ROOT, UNKNOWN, wait_until
from tests.support.processes import wait_ended, words_of
from tests.support.servers.sshd import FleetOfHosts
from tests.support.servers.systemd import Systemd

UNIT, NODE = "p2p-orchestrator.service", b"scripts.p2p_orchestrator"


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Systemd]:
    with Systemd(tmp_path) as made:
        yield made


@pytest.fixture
def fleet(tmp_path: Path, machine: Systemd) -> Iterator[FleetOfHosts]:
    """One host, whose ssh server runs inside `machine`."""
    folder = tmp_path / "fleet"
    folder.mkdir()
    made = FleetOfHosts(folder, 1, prefix=machine.command())
    del made.body["defaults"]["service"]
    with made:
        yield made


def test_unit_is_installed_kept_alive_restarted_during_a_job_and_disabled(
    machine: Systemd, fleet: FleetOfHosts, tmp_path: Path
) -> None:
    said = fleet("up")
    assert "systemd" in said and "started" in said
    assert machine("systemctl", "is-active", UNIT) == "active" and machine("systemctl", "is-enabled", UNIT) == "enabled"
    assert fleet.json("up")["changed"] is False

    job, before = LongJob(fleet.ask, tmp_path), fleet.pids()["h1"]
    told = fleet.json("restart", "--accept-pause")
    assert told["done"] == ["h1"] and told["nodes"][0]["pid"] != before and told["nodes"][0]["jobs"] == 1
    assert job.end()["attempt"] == 1

    killed = next(p for p in fleet.processes() if NODE in words_of(p.pid).split(b"\0"))
    killed.kill()
    wait_ended([killed])
    wait_until(lambda: ready(fleet))
    assert machine("systemctl", "show", UNIT, "-p", "NRestarts") == "NRestarts=1"

    harden(machine)
    wait_until(lambda: ready(fleet))
    (folder := tmp_path / "hardened").mkdir()
    hardened = LongJob(fleet.ask, folder)
    assert "NoNewPrivs:\t1" in Path(f"/proc/{hardened.process.pid}/status").read_text()
    hardened.end()

    fleet("down")
    assert machine("systemctl", "is-active", UNIT) == "inactive"
    assert machine("systemctl", "is-enabled", UNIT) == "disabled"
    assert not [p for p in fleet.processes() if NODE in words_of(p.pid).split(b"\0")]


def ready(fleet: FleetOfHosts) -> bool:
    with contextlib.suppress(*UNKNOWN):
        return fleet.ask("GET", "/ready")[0] == 200
    return False


def harden(machine: Systemd) -> None:
    """Install config/systemd/hardened.conf. An idle runner exits with its node, so the next runner is hardened too."""
    place = f"/etc/systemd/system/{UNIT}.d"
    machine("mkdir", "-p", place)
    machine("cp", str(ROOT / "config/systemd/hardened.conf"), place)
    machine("systemctl", "daemon-reload")
    assert machine("systemctl", "restart", UNIT) == ""
