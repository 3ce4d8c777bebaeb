"""`fleet up`: preflight checks, installation, configuration and startup."""

from __future__ import annotations

import stat
import subprocess

import pytest

from config.settings import load
from p2p.deploy import orders
from p2p.deploy.onhost import installation
from tests.unit.p2p.deploy.fake_fleet import TOLERANT, FakeFleet

EACH = ["h1", "h2", "h3"]


def test_up_makes_a_cluster_of_three_from_nothing(bare: FakeFleet) -> None:
    result = bare.json("up")
    assert result["changed"] is True
    assert [did[0] for did in result["hosts"].values()] == [f"installed {bare.checkout('1.1.0')}"] * 3
    assert all(did[-1] == "started" for did in result["hosts"].values())
    rows = bare.rows(result)
    assert all((row["ready"], row["service"], row["state"]) == (True, "nohup", "alive") for row in rows.values())
    assert sorted(row["role"] for row in rows.values()) == ["follower", "follower", "leader"]


def test_up_prints_the_next_steps(bare: FakeFleet) -> None:
    output = bare("up")
    assert (
        f"p2pctl fleet tunnel --inventory '{bare.file}' --port 20001" in output
        and "  p2pctl cluster dashboard" in output
    )


def test_token_is_stored_in_exactly_one_file_per_host(bare: FakeFleet) -> None:
    output = bare("up")
    assert bare.commands and bare.token not in output + "".join(bare.commands)
    assert stat.S_IMODE(bare.token_file.stat().st_mode) == 0o600
    for machine in bare.machines.values():
        files = [path for path in machine.folder.rglob("*") if path.is_file()]
        (holder,) = [path for path in files if bare.token.encode() in path.read_bytes()]
        assert holder == machine.folder / "config/token" and stat.S_IMODE(holder.stat().st_mode) == 0o600


def test_node_starts_with_its_generated_settings_and_environment(
    bare: FakeFleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    bare.body["hosts"]["h2"] |= {"labels": {"zone": "a b"}, "env": {"WORDS": "it's one"}}
    bare("up")
    here = bare.machines["h2"].folder
    python = here / "current/bin/python"
    python.parent.mkdir()
    python.write_text('#!/bin/sh\necho "$WORDS"; echo "$@"\n')
    python.chmod(0o755)
    words, command = subprocess.run([here / "fleet/run"], capture_output=True, text=True).stdout.splitlines()
    module, *flags = command.removeprefix("-P -m ").split()
    assert (words, module) == ("it's one", "scripts.p2p_orchestrator")
    monkeypatch.chdir(here)
    settings = load(flags, {})
    assert list(settings.peers) == [f"127.0.0.1:{port}" for port in (20_001, 20_002, 20_003)]
    assert (settings.node_id, settings.port, settings.data_dir) == ("h2", 20_002, here / "data/h2")
    assert settings.auth_token is not None and settings.auth_token.get_secret_value() == bare.token
    assert settings.resources is not None and "a b" in settings.resources.read_text()


def test_second_up_changes_nothing_and_reports_it(fleet: FakeFleet) -> None:
    pids = fleet.pids()
    result = fleet.json("up")
    assert fleet.did == []
    assert (result["changed"], result["notes"], result["hosts"]) == (False, [], {name: [] for name in EACH})
    assert "nothing to do: every host is up to date" in fleet("up") and fleet.pids() == pids


def test_changed_settings_are_written_and_flagged_as_needing_a_restart(fleet: FakeFleet) -> None:
    pids = fleet.pids()
    fleet.body["hosts"]["h2"]["labels"] = {"zone": "a"}
    output = fleet("up")
    assert "h2: wrote cluster.yaml, resources.yaml" in output and "p2pctl fleet restart --limit h2" in output
    assert [name for name, row in fleet.rows().items() if row["restart_needed"]] == ["h2"]
    assert fleet.pids() == pids
    assert not any(row["restart_needed"] for row in fleet.rows(fleet.json("restart")).values())


@pytest.mark.parametrize("order", ["up", "restart", "upgrade"])
def test_token_of_running_nodes_is_not_replaced(fleet: FakeFleet, order: str) -> None:
    files, pids = fleet.written(), fleet.pids()
    fleet.token_file.write_text("the token of another cluster")
    output = fleet(order, code=1)
    assert "h1, h2, h3: its token differs" in output and "fleet down, then up" in output
    assert (fleet.written(), fleet.pids()) == (files, pids)


def test_unreachable_host_prevents_changes_to_the_others(fleet: FakeFleet) -> None:
    files = fleet.written()
    fleet.machines["h2"].off = True
    fleet.body["defaults"]["labels"] = {"zone": "a"}
    output = fleet("up", code=3)
    assert "nothing was changed on any host: h2: cannot be reached" in output and "--skip h2" in output
    assert fleet.did == [] and fleet.written() == files
    result = fleet.json("status", code=1)
    assert result["absent"] == ["h2"] and [row["ssh"][:2] for row in result["nodes"]] == ["ok", "h2", "ok"]
    assert "restart --limit h1" in fleet("up", "--skip", "h2")


def test_each_failed_host_gets_a_line_and_each_hint_is_printed_once(bare: FakeFleet) -> None:
    for name in ("h1", "h3"):
        bare.machines[name].lacks_venv = True
    bare.body["defaults"] |= {"reuse_packages": False, "python": "python3"}
    lines = bare("up", code=1).splitlines()
    at = lines.index("p2pctl: nothing was installed: 2 hosts failed:")
    assert [line[:5] for line in lines[at + 1 : at + 3]] == ["  h1:", "  h3:"] and len(lines) == at + 4
    assert "cannot create virtual environments" in lines[at + 1]
    assert "p2pctl fleet run --limit h1,h3 -- 'sudo apt-get update && " in lines[-1]
    assert not bare.written()


def test_an_unknown_host_is_named(bare: FakeFleet) -> None:
    assert "has no host 'h4'; did you mean" in bare("status", "--limit", "h4", code=2)


def test_run_works_on_an_empty_host(bare: FakeFleet) -> None:
    """`fleet run` is also used to install Python."""
    assert bare("run", "--", "echo", "two words").splitlines() == [f"{name}  it says this" for name in EACH]
    assert bare.commands == ["echo 'two words'"] * 3


def test_port_conflict_is_reported_with_the_process(bare: FakeFleet) -> None:
    bare.machines["h2"].port_taken = "python3 (pid 7)"
    output = bare("up", code=1)
    assert "nothing was changed on any host: h2: port 20002 is taken there by python3 (pid 7)" in output
    assert not bare.written()


def test_full_disk_is_reported_before_anything_is_installed(bare: FakeFleet, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(installation, "free_mb", lambda folder: 8 if folder.name == "h2" else 9_000)
    output = bare("up", code=1)
    assert "nothing was installed: h2: its disk is full: 8 MB are free" in output and "free some space" in output
    assert not bare.written()


def test_up_keeps_the_installed_release_unless_all_nodes_are_down(fleet: FakeFleet) -> None:
    old = fleet.rows()["h1"]["release"]
    new = fleet.checkout("1.2.0")
    fleet("down", "--limit", "h1")
    result = fleet.json("up")
    assert {row["release"] for row in result["nodes"]} == {old} and result["hosts"]["h1"] == ["started"]
    assert result["notes"] == [f"{name} has {old}, this is {new}: p2pctl fleet upgrade" for name in EACH]
    fleet("down")
    assert {row["release"] for row in fleet.json("up")["nodes"]} == {new}


def test_up_does_not_wait_for_a_node_that_crashes_on_startup(bare: FakeFleet) -> None:
    bare.machines["h2"].broken = frozenset({bare.checkout("1.1.0")})
    output = bare("up", code=1)
    assert "h2: the node exits before it is ready" in output and "its log ends: this release is broken here" in output


def test_adding_or_removing_a_host_restarts_no_other(fleet: FakeFleet) -> None:
    pids = fleet.pids()
    gone = fleet.body["hosts"].pop("h3")
    result = fleet.json("up")
    assert result["hosts"] == {"h1": ["wrote peers"], "h2": ["wrote peers"]} and result["notes"] == []
    fleet.body["hosts"]["h3"] = gone
    assert fleet.json("up")["notes"] == [] and fleet.pids() == pids


@pytest.mark.parametrize("words", [("up",), ("up", "--limit", "h1"), ("status",)], ids=" ".join)
def test_fleet_warns_when_the_cluster_cannot_survive_a_failure(
    bare: FakeFleet, words: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The voters never arrive here, so this also shows that the wait for them is bounded."""
    assert "cannot survive" not in bare("up")
    monkeypatch.setattr(orders, "VOTERS_SECONDS", 0.0)
    bare.tolerance = {"failures": 0, "pending": True, "warning": "the cluster cannot survive a failure yet"}
    assert "the cluster cannot survive a failure yet" in bare(*words)


def test_up_of_some_hosts_waits_for_pending_voters(bare: FakeFleet, monkeypatch: pytest.MonkeyPatch) -> None:
    bare("up")
    monkeypatch.setattr(orders, "POLL_SECONDS", 0.0)
    states = iter([{"failures": 0, "pending": True, "warning": "not yet"}] * 5)

    def during(host: str, op: str) -> None:
        bare.tolerance = next(states, TOLERANT) if op == "ask" else bare.tolerance

    bare.during = during
    assert bare.json("up", "--limit", "h1")["fault_tolerance"] == TOLERANT
