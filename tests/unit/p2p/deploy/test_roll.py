"""`fleet restart` and `fleet upgrade` on fake hosts: restart order, failures and rollback."""

from __future__ import annotations

import signal

from p2p.errors import Unreachable
from tests.unit.p2p.deploy.boxes import Boxes


def test_restart_goes_one_node_at_a_time_leader_last_and_keeps_jobs(fleet: Boxes) -> None:
    fleet.work("h2", "a job")
    before, led = fleet.pids(), fleet.leader
    down: list[int] = []
    fleet.during = lambda *_: down.append(sum(pid is None for pid in fleet.pids().values()))
    told = fleet.json("restart")
    assert told["done"][-1] == led and sorted(told["done"]) == ["h1", "h2", "h3"]
    assert [name for name, op in fleet.did if op == "restart"] == told["done"] and max(down) == 0
    assert all(pid and pid != before[name] for name, pid in fleet.pids().items())
    assert fleet.rows(told)["h2"]["jobs"] == 1


def test_restart_and_down_never_break_the_majority(fleet: Boxes) -> None:
    fleet("down", "--limit", "h1")
    before = fleet.pids()
    said = fleet("restart", "--limit", "h2,h3", code=1)
    assert "cannot be spared: of 3 voters 2 must serve, and without it 1 would (not serving: h1)" in said
    assert "with 1 of 3 voters serving and 2 needed; nothing was stopped" in fleet("down", "--limit", "h2", code=1)
    assert fleet.pids() == before and fleet.rows()["h1"]["state"] == "stopped"
    assert fleet.rows(fleet.json("up", "--limit", "h1"))["h1"]["ready"]


def test_before_the_first_up_there_is_nothing_to_restart(bare: Boxes) -> None:
    for order in ("restart", "upgrade"):
        assert "h1, h2, h3: there is no node yet; nothing was changed" in bare(order, code=1)
    assert not bare.written()


def test_upgrade_reaches_all_hosts_and_is_idempotent(fleet: Boxes) -> None:
    led, release = fleet.leader, fleet.checkout("0.1.1")
    told = fleet.json("upgrade")
    assert told["done"][-1] == led and len(told["done"]) == 3 and told["release"] == release
    assert {(row["version"], row["release"]) for row in told["nodes"]} == {("0.1.1", release)}
    ops = [op for _, op in fleet.did]
    assert max(i for i, op in enumerate(ops) if op == "install") < ops.index("restart"), "install before any restart"
    again = fleet.json("upgrade")
    assert again["done"] == [] and fleet.did == []


def test_upgrade_stops_and_rolls_back_the_node_that_fails_to_start(fleet: Boxes) -> None:
    before, pids, last = fleet.rows(), fleet.pids(), fleet.leader
    first, second = sorted(fleet.boxes.keys() - {last})
    fleet.boxes[second].broken = frozenset({fleet.checkout("0.1.2")})
    said = fleet("upgrade", code=1)
    assert f"{second} did not come back" in said and "this release is broken here" in said
    assert "it runs the previous release again" in said and f"fleet logs --limit {second}" in said
    assert f"done: {first}; not touched: {last}" in said
    rows = fleet.rows()
    assert rows[first]["version"] == "0.1.2" and rows[second]["release"] == before[second]["release"]
    assert fleet.pids()[str(last)] == pids[str(last)] and all(row["ready"] for row in rows.values())
    assert f"{first}: 0.1.2, while the other nodes have 0.1.0;" in fleet("up", "--limit", first)


def test_ctrl_c_in_the_middle_of_a_restart_leaves_no_node_stopped(fleet: Boxes) -> None:
    before = fleet.pids()
    fleet.during = lambda _, op: signal.raise_signal(signal.SIGINT) if op == "restart" else None
    said = fleet("restart", code=130)
    assert "interrupted; the node was started" in said and "done: none; not touched: h" in said
    assert sum(pid != before[name] for name, pid in fleet.pids().items()) == 1 and all(fleet.pids().values())


def test_losing_a_host_aborts_the_rolling_restart(fleet: Boxes) -> None:
    """The output lists the finished and the remaining hosts. No rollback is possible on the lost host."""

    def goes(name: str, op: str) -> None:
        if op == "restart":
            raise Unreachable(f"{name}: the connection broke")

    fleet.during = goes
    said = fleet("restart", code=1)
    assert "did not come back: the connection broke" in said and "p2pctl fleet remove" in said and "done: none" in said
