"""A grid that is interrupted at random has the same winner, values and curves as an undisturbed one."""

from __future__ import annotations

import json
import os
import random
import re
import sys

import pytest

from tests.support import resuming_trainer
from tests.support.cli import DONE
from tests.support.inside import p2pctl
from tests.support.nodes import QUICK, ClusterProcesses, wait_until
from tests.support.resuming_trainer import SOURCES, Gates, patterns

SETTINGS = {
    **QUICK,
    "queue": {"lease_seconds": 6, "heartbeat_seconds": 0.5},
    "health": {"interval_seconds": 0.5},
}
FAULTS = ("crash", "release", "preemption", "lost node", "lost leader")
EPOCHS, RUNS = 12, 2
SEEDS = range(2, 2 + int(os.environ.get("P2P_CAMPAIGN", "10")))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("grids")
    (folder / "resources.yaml").write_text("cpus: 4")
    flags = ["--no-populate", "--resources", str(folder / "resources.yaml")]
    with ClusterProcesses(folder, 3, flags=flags, settings=SETTINGS) as made:
        yield made.start(voters=3)


def up(cluster):
    return next(node for node in cluster.all if node.running)


def submit(cluster, folder, name, runs):
    """A grid with one member for each set of arguments of the trainer."""
    for number, run in enumerate(runs, 1):
        (folder / f"{name}-{number}").write_text(json.dumps(run))
    return up(cluster).submit(
        command=[sys.executable, "-S", resuming_trainer.__file__, f"{folder}/{name}-{{run}}"],
        grid={"run": list(range(1, len(runs) + 1))},
        outputs=["out"],
        metrics=patterns(runs[0]["source"]),
        requires={"cpus": 0.1},
        priority=10,
        max_attempts=20,
        retry_backoff_seconds=0,
    )


def completes_on_all_nodes(cluster, job):
    """The crashes of this test can make a node look faulty, and the leader then cordons it."""
    record = up(cluster).job(job)
    if cordoned := re.search(r"node (\w+), which is cordoned", record.get("why_pending") or ""):
        up(cluster).request("POST", f"/nodes/{cordoned[1]}/uncordon", {})
    return record["state"] == "completed"


def interrupt(cluster, fault, jobs, gates, number):
    """Applies a fault once every job has paused at its gate, and then lets them continue."""
    wait_until(lambda: all(gate.file(number, "reached").exists() for gate in gates))
    if fault == "release":
        for job in jobs:
            up(cluster).wait_for(job, "running")
            assert p2pctl("jobs", "release", job, via=up(cluster)).code == DONE
    elif fault == "preemption":
        urgent = up(cluster).submit(command=["true"], requires={"cpus": 4}, nodes=3, priority=90)
        wait_until(lambda: completes_on_all_nodes(cluster, urgent))
    elif fault != "crash":
        doomed = cluster.leader() if fault == "lost leader" else cluster.followers()[0]
        here = [job for job in jobs if up(cluster).job(job)["worker"] == doomed.node_id]
        wait_until(lambda: all(up(cluster).job(job)["snapshot"] for job in here))
        attempts = {job: up(cluster).job(job)["attempt"] for job in here}
        doomed.destroy()
        wait_until(lambda: all(up(cluster).job(job)["attempt"] > attempt for job, attempt in attempts.items()))
        cluster.restore()
    else:
        for job in jobs:
            up(cluster).wait_for(job, "running")
    for gate in gates:
        gate.file(number, "crash" if fault == "crash" else "go").touch()


def outcome(cluster, grid, folder, source):
    node = up(cluster)
    node.wait_for(grid, "completed")
    table = node._led("GET", f"/results?jobs={grid}&sort=val:min")[1]
    charts = node._led("GET", f"/curves?jobs={grid}&name=val")[1]["charts"]
    assert p2pctl("fetch", "--best", "val:min", grid, folder / grid, via=node).code == DONE
    curves = [line["points"] for chart in charts for line in chart["lines"]]
    return {
        "winner": table["best"]["params"],
        "model": json.loads((folder / grid / "out/best.pt").read_text()),
        "values": [{key: run["metrics"]["val"][key] for key in ("min", "max", "last")} for run in table["runs"]],
        "curves": curves if source != "reports" else None,  # which are drawn over time
    }


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.campaign("crashes")) for seed in SEEDS)])
def test_interrupted_grids_give_the_answer_of_undisturbed_ones(cluster, tmp_path, seed):
    rng, grids = random.Random(seed), {}

    def stops():
        return sorted(position / 2 for position in rng.sample(range(4, 2 * EPOCHS - 2), len(FAULTS)))

    for source in SOURCES:
        values = [number / 1024 for number in rng.sample(range(1, 1024), EPOCHS * RUNS)]
        style = {"source": source, "every": rng.choice([1, 1, 2]), "saves_first": rng.random() < 0.5}
        runs = [{**style, "values": [round(value, 4) for value in values[run::RUNS]]} for run in range(RUNS)]
        grids[source] = (
            submit(cluster, tmp_path, f"calm {source}", [{**run, "gates": []} for run in runs]),
            submit(cluster, tmp_path, source, [{**run, "gates": stops()} for run in runs]),
        )
    forgetful = {"source": rng.choice(SOURCES), "values": [1 - n / 16 for n in range(EPOCHS)], "resumes": False}
    restarted = submit(cluster, tmp_path, "forgetful", [{**forgetful, "gates": stops()}]) + ".1"
    jobs = [f"{grid}.{run + 1}" for _, grid in grids.values() for run in range(RUNS)]
    gates = [Gates(tmp_path, job) for job in (*jobs, restarted)]
    for number, fault in enumerate(rng.sample(FAULTS, len(FAULTS))):
        interrupt(cluster, fault, [*jobs, restarted], gates, number)

    for source, (calm, interrupted) in grids.items():
        expected = outcome(cluster, calm, tmp_path, source)
        assert expected["model"] == expected["values"][0]["min"]
        assert outcome(cluster, interrupted, tmp_path, source) == expected, source
    for record in map(up(cluster).job, jobs):
        assert record["attempt"] > 3
        assert not [warning for warning in record["warnings"] if "resume" in warning]
    record = up(cluster).wait_for(restarted, "completed")
    (warning,) = (warning for warning in record["warnings"] if "did not resume" in warning)
    attempt = re.search(r"--resume-with .* p2pctl fetch --attempt (\d+)", warning)[1]
    assert p2pctl("fetch", "--attempt", attempt, restarted, tmp_path, via=up(cluster)).code == DONE
    assert 0 < len(json.loads((tmp_path / f"1/attempt-{attempt}/out/last.ckpt").read_text())) < EPOCHS
