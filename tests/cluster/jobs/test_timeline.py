"""The timeline of a job agrees with the program's own timestamps, after a crash and after the loss of its node."""

from __future__ import annotations

import sys
from itertools import groupby
from pathlib import Path

import pytest

from tests.support.inside import p2pctl
from tests.support.nodes import QUICK, ClusterProcesses, wait_until

SETTINGS = {**QUICK, "queue": {"lease_seconds": 5, "heartbeat_seconds": 0.5}}
# Loads for three seconds after a banner, makes ten steps a second, and saves once in each attempt.
PROGRAM = """
import os, sys, time
attempt, record = int(os.environ["P2P_ATTEMPT"]), open(sys.argv[1], "a", buffering=1)
def note(what): print(attempt, what, time.time(), os.environ["P2P_NODE_ID"], file=record)
print("loading"); time.sleep(3)
os.makedirs("out", exist_ok=True)
if attempt > 1: open("out/last.ckpt").read()
note("working")
for step in range(1, 10_000):
    time.sleep(0.1); print("step", step); note("step")
    if step == 20: open("out/last.ckpt", "w").write(str(attempt)); note("saved")
    if step == 50 and attempt != 2: sys.exit(attempt == 1)
"""


@pytest.mark.campaign("crashes")  # it compares durations, so it needs a machine that is not overloaded
def test_figures_agree_with_the_programs_timestamps(tmp_path: Path) -> None:
    record = tmp_path / "record"
    with ClusterProcesses(tmp_path, 3, flags=["--no-populate"], settings=SETTINGS) as cluster:
        via = cluster.start(voters=3)["n1"]
        id = via.submit(command=[sys.executable, "-c", PROGRAM, str(record)], outputs=["out"], requires={"cpus": 0.1})
        wait_until(lambda: (via.job(id)["snapshot"] or {}).get("attempt") == 2)
        wait_until(lambda: record.read_text().count("2 step") > 80)
        doomed = cluster[via.job(id)["worker"]]
        via = next(node for node in cluster.all if node is not doomed)
        doomed.destroy()
        timeline = via.wait_for(id, "completed")["timeline"]
        print(p2pctl("job", id, via=via).out)

    rows = [line.split() for line in record.read_text().splitlines()]
    one, two, three = ({what: float(at) for _, what, at, _ in some} for _, some in groupby(rows, lambda row: row[0]))
    seconds = timeline["seconds"]
    own = {
        "kept": sum(at["saved"] - at["working"] for at in (one, two)) + three["step"] - three["working"],
        "repeated": sum(at["step"] - at["saved"] for at in (one, two)),
        "between": two["working"] - one["step"] + three["working"] - two["step"],
    }
    ours = {
        "kept": seconds["productive"],
        "repeated": seconds["repeated"],
        "between": seconds["waiting"] + seconds["startup"],
    }
    print(own, ours)
    assert ours == pytest.approx(own, abs=2.5)
    assert seconds["startup"] > 4 and not seconds["unknown"]
