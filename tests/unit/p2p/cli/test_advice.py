"""Messages give advice that fits the host, and the reasons that are known."""

from __future__ import annotations

import subprocess
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from coordination.errors import NodeUnreachable
from p2p.cli import client
from p2p.cli.main import main
from p2p.cli.output import queue as show_queue
from p2p.deploy import inventory
from p2p.monitoring.alerting.detectors.repair_lines import RepairLines
from p2p.startup.start_line import start_line
from p2p.system.errors import Usage


@pytest.fixture
def fleet_host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (tmp_path / "fleet").mkdir()
    (tmp_path / "fleet/run").touch()
    (tmp_path / "p2pctl").touch()
    monkeypatch.chdir(tmp_path)
    return tmp_path


def test_alerts_advise_fleet_commands_for_a_fleet_node(fleet_host: Path) -> None:
    line = start_line([], {}, fleet_host, fleet_host / "python")
    repair = RepairLines(lambda: "10.0.0.1:8770", lambda _: {"start": line})
    member: Any = SimpleNamespace(node="box-1", address="10.0.0.2:8770", meta={"caps": "1"})
    repair.note([member])
    assert repair.start("box-1") == "p2pctl fleet up --limit box-1"
    assert repair.restart("box-1") == "p2pctl fleet restart --limit box-1"
    assert "node start" in start_line(["--node-id", "own"], {}, fleet_host, fleet_host / "python")


def test_limit_accepts_the_node_id_that_alerts_name(tmp_path: Path) -> None:
    path = tmp_path / "hosts.yaml"
    path.write_text("hosts:\n  box-1: {address: 192.0.2.1, node_id: n1}\n")
    assert [host.name for host in inventory.load(path).chosen("n1")] == ["box-1"]


def test_missing_inventory_error_says_where_to_run_the_command(fleet_host: Path) -> None:
    with pytest.raises(Usage) as caught:
        inventory.load(Path("config/hosts.yaml"))
    assert "where the fleet was installed from" in caught.value.hint


def test_node_commands_on_a_fleet_host_name_the_fleet_commands(
    fleet_host: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("p2p.cli.commands.node._health", lambda _: None)
    (fleet_host / "config").mkdir()
    (fleet_host / "config/cluster.yaml").write_text("node_id: box-2\ndata_dir: data\n")
    (fleet_host / "data").mkdir()
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as node:
        (fleet_host / "data/node.lock").write_text(str(node.pid))
        assert main(["node", "stop"]) == 0
    assert "p2pctl fleet down --keep-jobs --limit box-2" in capsys.readouterr().out
    assert main(["node", "status"]) == 1
    assert "p2pctl fleet up --limit" in capsys.readouterr().err


def test_unreachable_node_on_a_fleet_host_is_not_started_manually(fleet_host: Path) -> None:
    hint = client.cli_error(NodeUnreachable("no response"), "/status").hint
    assert "p2pctl fleet up --limit" in hint and "node start" not in hint


def test_cleared_alert_gives_no_advice() -> None:
    row = {"alert": "node_dead:box-1", "since": 1.0, "over": True, "message": "node box-1 is dead. Start it again"}
    (shown,) = show_queue.alerts({"alerts": [row]})
    assert str(shown).startswith("cleared: node_dead:box-1") and "no action is needed" in str(shown)


@pytest.mark.parametrize("command", ["job", "why"])
def test_failed_array_shows_the_errors_of_its_members(
    command: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    array = {"id": "a", "state": "failed", "kind": "command", "count": 6, "counts": {"failed": 6}}
    members = [{"id": f"a.{n}", "state": "failed", "failure": "no data" if n else "no disk"} for n in range(6)]
    fake = SimpleNamespace(
        read=lambda path: {"jobs": members} if "state=failed" in path else array,
        get=None,
        open_ahead=lambda count: None,
        quiet=True,
    )
    monkeypatch.setattr("p2p.cli.call.Invocation.client", lambda _: fake)
    for module in ("command", "why"):
        monkeypatch.setattr(f"p2p.cli.jobs.{module}.id_to_read", lambda *_: "a")
    assert main([command, "a"]) == 0
    assert "a.1 and 4 more: no data; a.0: no disk" in capsys.readouterr().out
