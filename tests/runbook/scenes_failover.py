"""The scenes of P2P_LEADER_FAILOVER.md. See `scenes`."""

from __future__ import annotations

import json
import signal
from collections.abc import Callable

from tests.runbook.fleet import VOTERS, Fleet, links_in
from tests.runbook.pages import Steps
from tests.support.nodes import wait_until

SCENES: dict[str, Callable[[Fleet], Steps]] = {}


def scene(section: str) -> Callable[[Callable[[Fleet], Steps]], Callable[[Fleet], Steps]]:
    def register(function: Callable[[Fleet], Steps]) -> Callable[[Fleet], Steps]:
        assert section not in SCENES, section
        SCENES[section] = function
        return function

    return register


@scene("Find the leader")
def who_leads(f: Fleet) -> Steps:
    f.wait_election_logged()
    done = yield
    lines = done.output.splitlines()
    assert lines[0].startswith(f"{f.leader.name} leads term {f.leader.status()['term']}, since ")
    assert f"LEADER_ELECTED node={f.leader.name} term={f.leader.status()['term']}" in lines[-1]


@scene("What happens when a leader dies")
def a_leader_dies(f: Fleet) -> Steps:
    f.lead("box-3")
    job = f.here.submit("true", requires={"cpus": 900})
    f["box-3"].kill()
    done = yield
    assert f.leader.name != "box-3"
    assert f"{f.leader.name} leads term" in done.output
    assert f.here.job(job)["state"] == "pending"
    f["box-3"].launch()
    f.wait_voters(*VOTERS)


@scene("No leader")
def no_leader(f: Fleet) -> Steps:
    for name in ("box-2", "box-3"):
        f[name].kill()
    wait_until(lambda: f.here.status().get("not_ready") == "no leader")
    done = yield
    assert json.loads(done.output)["reason"] == "no leader"
    f["box-2"].launch()
    wait_until(lambda: f["box-2"].ready() and f.here.ready())

    def can_take_over() -> bool:
        f.lead("box-2")  # it refuses a transfer until box-1 has responded in the new term
        return any(row["node"] == "box-1" and row.get("ready") for row in f["box-2"].ask("/admin/voters")["voters"])

    wait_until(can_take_over)
    term = f.here.status()["term"]
    done = yield
    assert '"leader":"box-1"' in done.output
    assert "this node leads term" in done.output
    assert f.here.status()["term"] > term


@scene("Frequent leader changes")
def changes_too_often(f: Fleet) -> Steps:
    before = (f.here.project / "logs/coordination.log").read_text().count(" LEADER_ELECTED ")
    for name in ("box-1", "box-2", "box-3", "box-1"):  # ends on this host, because only its last lines are shown
        f.lead(name)
    wait_until(lambda: (f.here.project / "logs/coordination.log").read_text().count(" LEADER_ELECTED ") >= before + 3)
    done = yield
    counted = sum(int(words[0]) for words in map(str.split, done.output.splitlines()) if words[0].isdigit())
    assert counted >= before + 3
    assert "leads term" in done.output


@scene("A frozen leader")
def frozen_leader(f: Fleet) -> Steps:
    f.lead("box-3")
    frozen = f["box-3"]
    f.signal("box-3", signal.SIGSTOP)
    wait_until(lambda: f.here.status().get("leader_id") in ("box-1", "box-2"))
    yield frozen
    wait_until(lambda: frozen.status().get("leader_id") in ("box-1", "box-2") and frozen.ready())
    assert "no leader in term" in frozen.log()


@scene("Transfer the leadership")
def hand_over(f: Fleet) -> Steps:
    f.lead("box-1")
    done = yield
    lines = done.output.splitlines()
    assert lines[0].startswith("box-2 leads term ")
    assert lines[1].startswith(("box-1 leads term ", "box-3 leads term "))


@scene("Priorities")
def priorities(f: Fleet) -> Steps:
    yield
    assert f.here.settings["priority"] == 10
    f.lead("box-3")
    box = f.here
    box.settings["cluster"] = {**box.settings["cluster"], "young_steady_seconds": 0.3, "steady_seconds": 0.3}
    box.write_settings()
    box.kill(signal.SIGTERM)
    box.launch()
    f.wait_voters(*VOTERS)

    def reported() -> bool:
        f.lead("box-3")  # box-1 wins any election that the restart has caused on a loaded machine
        return any(row.get("priority") == 10 for row in f["box-2"].ask("/admin/voters")["voters"])

    wait_until(reported)
    done = yield
    voters = {row["node"]: row for row in json.loads(done.output)["voters"]}
    assert (voters["box-1"]["priority"], voters["box-2"]["priority"], voters["box-3"]["leads"]) == (10, 0, True)
    assert "ready" in voters["box-1"]
    box.settings["priority"] = 0
    box.write_settings()
    box.kill(signal.SIGTERM)


@scene("Partitions")
def partitions(f: Fleet) -> Steps:
    """Runs the block on the minority side."""
    for name in ("box-2", "box-3"):
        f.signal(name, signal.SIGSTOP)
    wait_until(lambda: f.here.status().get("not_ready") == "no leader")
    done = yield
    for name in ("box-2", "box-3"):
        f.signal(name, signal.SIGCONT)
    assert "no leader" in done.output


@scene("Reading links and voters")
def links_and_voters(f: Fleet) -> Steps:
    f.here.kill(signal.SIGTERM)  # a node counts rejected links since its start, and other scenes freeze its peers
    f.heal().lead("box-2")  # a log link is dialled only to send an entry, such as the first of box-3's new term
    expected = {("box-3", "control", True), ("box-3", "log", False)}
    f.lead_with_links("box-3", expected)
    done = yield
    assert {line.split()[0] for line in done.output.splitlines()[1:4]} == set(VOTERS)
    links = json.loads(done.output[done.output.index("{") :])
    assert expected <= links_in(links), done.output
    assert not links["refused"], done.output
