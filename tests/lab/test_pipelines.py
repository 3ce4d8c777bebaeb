"""A pipeline from one file, on hosts that share no disk: prepare, train a grid, stop its poor runs early, and
evaluate the best run."""

from __future__ import annotations

import json

import pytest

from tests.lab.users import as_member

pytestmark = pytest.mark.campaign("hosts")

PROGRAMS = {
    "prepare.py": """
import json, pathlib
pathlib.Path("out").mkdir()
json.dump([(x / 10, 3 * x / 10) for x in range(1, 11)], open("out/points.json", "w"))
""",
    "train.py": """
import json, pathlib, sys, time
rate, weight, points = float(sys.argv[1]), 0.0, json.load(open("data/out/points.json"))
loss = 1.0
while loss > 1e-8:  # with a small rate, this takes days
    time.sleep(0.05)
    weight -= rate * sum(2 * (weight * x - y) * x for x, y in points) / len(points)
    loss = sum((weight * x - y) ** 2 for x, y in points) / len(points)
    print(f"val loss {loss:.12f}", flush=True)
pathlib.Path("weight").write_text(str(weight))
""",
    "evaluate.py": """
import os, sys
weight = float(open("model/weight").read())
print(os.environ["P2P_BEST_PARAM_RATE"], round(weight * int(sys.argv[1])), file=open("report", "w"))
""",
}
PIPELINE = """
x-step: &step {working_dir: ., cache: true, max_attempts: 1}
jobs:
  - {<<: *step, name: prepare, command: [python3, prepare.py], outputs: out, requires: {node: box-1}}
  - <<: *step
    name: train
    from: {data: prepare}
    grid: {rate: [0.5, 1, 0.000001]}
    at_once: 1
    stop_early: val
    metrics: {val: 'val loss ([0-9.]+)'}
    command: [python3, train.py, "{rate}"]
    outputs: weight
    requires: {node: box-2}
  - <<: *step
    name: evaluate
    from: {model: {job: train, best: val}}
    command: [python3, evaluate.py, INPUT]
    outputs: report
    requires: {node: box-3}
"""


def run(project, argument):
    """Submits the pipeline and waits for it. Returns the steps' ids, which of them are new, and the report."""
    project.write({"pipeline.yaml": PIPELINE.replace("INPUT", str(argument))})
    submitted = json.loads(project.run("p2pctl submit --json --file pipeline.yaml 2>/dev/null"))
    last = submitted["ids"][-1]
    project.run(f"p2pctl wait {last} && p2pctl fetch {last} ../report-{argument}")
    return submitted["ids"], submitted["created"], project.run(f"cat ../report-{argument}/report").strip()


@as_member
def test_best_run_of_a_grid_reaches_the_next_step_and_only_a_changed_step_runs_again(lab, project):
    project.write(PROGRAMS)
    ids, created, report = run(project, 10)
    assert (created, report) == ([True, True, True], "1 30")
    prepare, best, poor, evaluate = map(lab.job, (ids[0], f"{ids[1]}.2", f"{ids[1]}.3", ids[2]))
    assert (best["stopped_early"], poor["stopped_early"]) == (False, True)
    assert [job["worker"] for job in (prepare, best, evaluate)] == ["box-1", "box-2", "box-3"]
    assert evaluate["from"]["model"]["member"] == best["id"]

    again, created, report = run(project, 100)
    assert (again[:2], created, report) == (ids[:2], [False, False, True], "1 300")
