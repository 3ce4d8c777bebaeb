"""`fleet restart` and `fleet upgrade` on fake hosts: restart order, failures and rollback."""

from __future__ import annotations

import signal

import pytest

from coordination import releases
from p2p.system.errors import TargetUnreachable
from tests.unit.p2p.deploy.fake_fleet import FakeFleet


def test_restart_goes_one_node_at_a_time_leader_last_and_keeps_jobs(fleet: FakeFleet) -> None:
    fleet.work("h2", "a job")
    before, leader = fleet.pids(), fleet.leader
    down: list[int] = []
    fleet.during = lambda *_: down.append(sum(pid is None for pid in fleet.pids().values()))
    result = fleet.json("restart")
    assert result["done"][-1] == leader and sorted(result["done"]) == ["h1", "h2", "h3"]
    assert [name for name, op in fleet.did if op == "restart"] == result["done"] and max(down) == 0
    assert all(pid and pid != before[name] for name, pid in fleet.pids().items())
    assert fleet.rows(result)["h2"]["jobs"] == 1


def test_restart_and_down_never_break_the_majority(fleet: FakeFleet) -> None:
    fleet("down", "--limit", "h1")
    before = fleet.pids()
    output = fleet("restart", "--limit", "h2,h3", code=1)
    assert "cannot be spared: of 3 voters 2 must serve, and without it 1 would (not serving: h1)" in output
    assert "with 1 of 3 voters serving and 2 needed; nothing was stopped" in fleet("down", "--limit", "h2", code=1)
    assert fleet.pids() == before and fleet.rows()["h1"]["state"] == "stopped"
    assert fleet.rows(fleet.json("up", "--limit", "h1"))["h1"]["ready"]


def test_before_the_first_up_there_is_nothing_to_restart(bare: FakeFleet) -> None:
    for order in ("restart", "upgrade"):
        assert "h1, h2, h3: there is no node yet; nothing was changed" in bare(order, code=1)
    assert not bare.written()


def test_upgrade_reaches_all_hosts_and_is_idempotent(fleet: FakeFleet) -> None:
    leader, release = fleet.leader, fleet.checkout("1.1.1")
    fleet.with_gaps = ["h2"]
    result = fleet.json("upgrade")
    assert any("confinement is not complete on h2" in note for note in result["notes"])
    assert result["done"][-1] == leader and len(result["done"]) == 3 and result["release"] == release
    assert {(row["version"], row["release"]) for row in result["nodes"]} == {("1.1.1", release)}
    ops = [op for _, op in fleet.did]
    assert max(i for i, op in enumerate(ops) if op == "install") < ops.index("restart"), "install before any restart"
    again = fleet.json("upgrade")
    assert again["done"] == [] and fleet.did == []


def test_upgrade_stops_and_rolls_back_the_node_that_fails_to_start(fleet: FakeFleet) -> None:
    before, pids, last = fleet.rows(), fleet.pids(), fleet.leader
    first, second = sorted(fleet.machines.keys() - {last})
    fleet.machines[second].broken = frozenset({fleet.checkout("1.1.2")})
    output = fleet("upgrade", code=1)
    assert f"{second} did not come back" in output and "this release is broken here" in output
    assert "it runs the previous release again" in output and f"fleet logs --limit {second}" in output
    assert f"done: {first}; not touched: {last}" in output
    rows = fleet.rows()
    assert rows[first]["version"] == "1.1.2" and rows[second]["release"] == before[second]["release"]
    assert fleet.pids()[str(last)] == pids[str(last)] and all(row["ready"] for row in rows.values())
    assert f"{first}: 1.1.2, while the other nodes have 1.1.0;" in fleet("up", "--limit", first)


def test_ctrl_c_in_the_middle_of_a_restart_leaves_no_node_stopped(fleet: FakeFleet) -> None:
    before = fleet.pids()
    fleet.during = lambda _, op: signal.raise_signal(signal.SIGINT) if op == "restart" else None
    output = fleet("restart", code=130)
    assert "interrupted; the node was started" in output and "done: none; not touched: h" in output
    assert sum(pid != before[name] for name, pid in fleet.pids().items()) == 1 and all(fleet.pids().values())


def test_losing_a_host_aborts_the_rolling_restart(fleet: FakeFleet) -> None:
    """The output lists the finished and the remaining hosts. No rollback is possible on the lost host."""

    def goes(name: str, op: str) -> None:
        if op == "restart":
            raise TargetUnreachable(f"{name}: the connection broke")

    fleet.during = goes
    output = fleet("restart", code=1)
    assert (
        "did not come back: the connection broke" in output
        and "p2pctl fleet remove" in output
        and "done: none" in output
    )


def test_fleet_of_an_older_release_must_be_stopped_before_it_is_upgraded(bare: FakeFleet) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(releases, "PREVIOUS_RELEASE", "0.4.0")
        bare.checkout("0.5.0")
        bare("up")
    bare.checkout("0.7.0")
    for order in ("upgrade", "restart", "up"):
        output = " ".join(bare(order, code=1).split())
        assert "h1 is older than 0.6.0" in output and "fleet down (without --keep-jobs), then p2pctl fleet up" in output
        assert bare.did == []
    bare("down")
    assert {row["version"] for row in bare.json("up")["nodes"]} == {"0.7.0"}


@pytest.mark.parametrize(("version", "code"), [("0.5.0", 2), ("0.6.0.dev0", 2), ("0.6.0", 0), ("0.10.0.dev0", 0)])
def test_package_of_an_older_release_is_rejected(bare: FakeFleet, version: str, code: int) -> None:
    output = bare("up", "--package", f"p2p-orchestrator=={version}", code=code)
    assert ("is older than 0.6.0" in output) == bool(code)
