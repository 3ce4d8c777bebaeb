"""The repair commands in alerts can be pasted into a shell on any machine."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest

from p2p.cluster.clocks import KEPT, OLD_SECONDS, Clocks
from p2p.cluster.membership.member import Member, State, first_record
from p2p.cluster.refused_nodes import ASKER, CLOCK
from p2p.monitoring.alerting.detectors.no_leader import no_leader_text
from p2p.monitoring.alerting.detectors.repair_lines import RepairLines
from p2p.startup.start_line import TOKEN, TOKEN_FILE, start_line
from p2p.system.ids import DiskId, NodeId


def member(node: str, host: str, state: State = State.ALIVE, **meta: Any) -> Member:
    record = first_record(NodeId(node), DiskId("d"), "b", started_ms=1, address=f"{host}:8770", meta=meta)
    return record.as_(state)


@pytest.fixture
def python(tmp_path: Path) -> Path:
    (tmp_path / "p2pctl").touch()
    return tmp_path / "python"


def test_start_command_includes_the_token_file_but_never_the_token(python: Path) -> None:
    line = start_line(["--node-id", "n 2"], {TOKEN_FILE: "/etc/token"}, Path("/srv/a b"), python)
    assert line == f"cd '/srv/a b' && {TOKEN_FILE}=/etc/token {python.parent}/p2pctl node start --node-id 'n 2'"
    assert start_line([], {TOKEN: "secret"}, Path("/"), python) == ""
    assert start_line([], {"SYSTEMD_EXEC_PID": str(os.getpid())}, Path("/"), python) == ""
    assert start_line([], {}, Path("/"), python.parent / "elsewhere/python") == ""


def test_command_for_a_remote_node_uses_ssh_and_is_kept_after_its_death() -> None:
    told: dict[str, Any] = {"pid": 17, "start": "cd /srv && p2pctl node start"}
    repair = RepairLines(lambda: "10.0.0.1:8770", lambda _: told)
    repair.note([member("near", "10.0.0.1", caps="1"), member("far", "10.0.0.2", caps="1"), member("old", "10.0.0.3")])
    repair.note([member("near", "10.0.0.1", State.DEAD), member("far", "10.0.0.2", State.DEAD)])
    assert repair.start("near") == "cd /srv && p2pctl node start"
    assert repair.start("far") == "ssh 10.0.0.2 'cd /srv && p2pctl node start'"
    assert repair.restart("near") == "cd /srv && p2pctl node stop && p2pctl node start"
    assert repair.wake("far") == "ssh 10.0.0.2 'kill -CONT 17'"
    assert (repair.start("old"), repair.wake("old")) == ("", "")
    repair.note([member("young", "10.0.0.1", State.DEAD, caps="1")])
    assert repair.start("young") == "cd /srv && p2pctl node start", "the node died before the first check"


class Voters:
    def __init__(self, *silent: str) -> None:
        self.silent = [NodeId(node) for node in silent]

    def members(self) -> list[Member]:
        return [member(node, "h") for node in ("n1", "n2", "n3")]

    def voting(self) -> set[str]:
        return {"n1", "n2", "n3"}

    def unreached_voters(self) -> list[NodeId]:
        return self.silent


def test_no_leader_message_names_missing_voters_and_a_start_command() -> None:
    repair = RepairLines(lambda: "h:1", lambda _: {"pid": 1, "start": "cd /srv && p2pctl node start"})
    repair.note([member("n3", "h", caps="1")])
    assert no_leader_text(Voters("n2", "n3"), repair) == (
        "there is no leader: n2 and n3 do not respond, and a majority needs 1 of them. Nothing can be submitted; "
        "running jobs continue. Start one again: cd /srv && p2pctl node start"
    )
    assert "enough voters are reachable" in no_leader_text(Voters("n2"), repair)


class ClockReadings:
    """The clock readings that n1 receives from the other nodes."""

    def __init__(self) -> None:
        self.now = 1_000.0
        self.clocks = Clocks("n1", now=lambda: self.now, monotonic=lambda: self.now)

    def receive(self, members: int = 3, **ahead: float) -> dict[str, float]:
        for node, by in ahead.items():
            headers = {ASKER: node, CLOCK: str(round((self.now + by) * 1000))}
            self.clocks.note(headers, lambda node: node != "stranger")
        return self.clocks.wrong(members)


def test_the_clock_that_differs_from_most_is_the_wrong_one() -> None:
    readings = ClockReadings()
    assert [readings.receive(n2=0.1, n3=-3.0, stranger=500.0) for _ in range(KEPT)] == [{}] * KEPT
    assert [readings.receive(n2=0.1, n3=300.0) for _ in range(KEPT + 1)][-2:] == [{}, {"n3": pytest.approx(299.9)}]
    readings.now += OLD_SECONDS + 1
    assert [readings.receive(n2=-20.0) for _ in range(KEPT)] == [{}] * KEPT, (
        "only a third node can show which clock is wrong"
    )
    assert readings.receive(members=2) == {"n2": pytest.approx(-20.0)}
    readings.clocks.note({ASKER: "n2", CLOCK: "²"}, lambda _: True)


def test_jump_of_the_leaders_clock_is_not_blamed_on_other_nodes() -> None:
    readings = ClockReadings()
    assert [readings.receive(n2=0.0, n3=0.0) for _ in range(KEPT)] == [{}] * KEPT
    assert [readings.receive(n2=-300.0) for _ in range(KEPT)] == [{}] * KEPT, "there is no newer reading from n3"
    assert [readings.receive(n3=-300.0) for _ in range(KEPT)] == [{}, {}, {"n1": pytest.approx(300.0)}]
