"""``p2pctl fleet`` with a real systemd, which runs as process 1 in the test's own namespaces. Needs root."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.long_job import LongJob
from tests.support.nodes import ROOT, UNKNOWN, wait_until
from tests.support.processes import wait_ended
from tests.support.sshd import FleetOfHosts
from tests.support.systemd import Systemd

pytestmark = pytest.mark.campaign("crashes")
UNIT, NODE = "p2p-orchestrator.service", "scripts.p2p_orchestrator"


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

    killed = next(p for p in fleet.processes() if NODE in p.cmdline())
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
    assert not [p for p in fleet.processes() if NODE in p.cmdline()]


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


def test_delegate_without_a_subgroup_breaks_the_second_start(machine: Systemd, tmp_path: Path) -> None:
    """Shows why the unit sets DelegateSubgroup, and why it sets neither option on an older systemd."""
    version = int(re.findall(r"\d+", machine("systemctl", "--version"))[0])
    controllers = machine("cat", "/sys/fs/cgroup/cgroup.controllers").split()
    if not controllers:
        pytest.skip("no controller of cgroup v2 is free here")
    script = tmp_path / "node.sh"
    script.write_text(
        f"for g in '' /system.slice; do echo +{controllers[0]} > /sys/fs/cgroup$g/cgroup.subtree_control; done\n"
        "cg=/sys/fs/cgroup$(grep ^0:: /proc/self/cgroup | cut -d: -f3); cg=${cg%/node}; mkdir -p $cg/node\n"
        "sleep 1000 & echo $! > $cg/node/cgroup.procs; echo $$ > $cg/node/cgroup.procs\n"
        f"echo +{controllers[0]} > $cg/cgroup.subtree_control; echo $1 >> {tmp_path}/started; exec sleep 1000\n"
    )
    for name, more in (("alone", ""), ("sub", "DelegateSubgroup=node\n")):
        text = f"[Service]\nExecStart=/bin/sh {script} {name}\nKillMode=process\nDelegate=yes\n{more}"
        machine("sh", "-c", f"cat > /etc/systemd/system/{name}.service <<'END'\n{text}END")
        machine("systemctl", "daemon-reload")
        machine("systemctl", "start", name)
        started = lambda name=name: (tmp_path / "started").read_text().split().count(name)  # noqa: E731
        wait_until(lambda started=started: (tmp_path / "started").exists() and started() == 1)
        machine("systemctl", "restart", name)
        failed = lambda name=name: "219" in machine("systemctl", "show", name, "-p", "ExecMainStatus")  # noqa: E731
        wait_until(lambda started=started, failed=failed: started() == 2 or failed())
        assert (started() == 1) == (name == "alone" or version < 254)
