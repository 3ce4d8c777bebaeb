"""Grids of unchanged programs on hosts that share no disk: the best run is fetched, and poor runs are stopped early.

To print the figures of early stopping: scripts/test -n 0 -s tests/lab/test_experiments.py
"""

from __future__ import annotations

import csv
import json
import re
import shlex
from pathlib import Path

import pytest
import yaml

from tests.lab.lab import eventually
from tests.lab.users import as_member

TRAINERS = Path(__file__).with_name("trainers")
SUBMIT = "p2pctl submit --working-dir . --output out --cpus 0.1"
METRIC = "--metric 'val=val loss (\\S+)'"
EPOCHS, MOST_STEPS = 40, 0.45


def write(project, program):
    project.write({"train.py": (TRAINERS / program).read_text()})


def members(lab, array):
    return lab.json(f"jobs --array {array} --limit 0")["jobs"]


def losses(output):
    return [float(loss) for loss in re.findall(r"val loss (\S+)", output)]


def true_ranking(project, runs):
    """The params of the runs from best to worst, when each runs to its end without the cluster."""

    def best_loss(params):
        flags = shlex.join(f"--{name}={value}" for name, value in params.items())
        return min(losses(project.run(f"mkdir -p ../plain; cd ../plain; python $OLDPWD/train.py {flags}")))

    return sorted((run["params"] for run in runs), key=best_loss)


def fetched_params(project, array, names):
    """Fetch the best run, and return the values with which its model was trained."""
    project.run(f"p2pctl fetch --best val {array} ./best")
    model = json.loads(project.path("best/out/model.json").read_text())
    return {name: f"{model[name]:g}" for name in names}


@pytest.mark.campaign("hosts")
@as_member
def test_best_of_a_grid_of_a_program_that_only_prints_is_fetched(lab, project):
    write(project, "print_only.py")
    grid = "--grid lr=0.001,0.01,0.3 --grid bs=8,128"
    array = project.run(f"{SUBMIT} {grid} {METRIC} -- python train.py --lr {{lr}} --bs {{bs}}").strip()
    assert lab.wait_for(array, "completed", "failed")["counts"]["completed"] == 6
    assert fetched_params(project, array, ("lr", "bs")) == true_ranking(project, members(lab, array))[0]


@pytest.mark.campaign("workloads")
def test_best_of_a_grid_of_a_lightning_program_is_fetched(lab, project, torch_python):
    write(project, "lightning_sweep.py")
    grid = "--grid lr=0.0001,0.1 --grid width=4,64"
    array = project.run(f"{SUBMIT} {grid} -- {torch_python} train.py --lr {{lr}} --width {{width}}").strip()
    assert lab.wait_for(array, "completed", "failed")["counts"]["completed"] == 4
    project.run(f"p2pctl fetch --best val_loss {array} ./best; p2pctl fetch {array} ./all")

    def best_loss(log):
        return min(float(row["val_loss"]) for row in csv.DictReader(log.read_text().splitlines()))

    logs = list(project.path("all").rglob("metrics.csv"))
    expected = yaml.safe_load(min(logs, key=best_loss).with_name("hparams.yaml").read_text())
    fetched = project.path("best/out/lightning_logs/version_0")
    assert (len(logs), yaml.safe_load((fetched / "hparams.yaml").read_text())) == (4, expected)
    assert list(fetched.glob("checkpoints/*.ckpt"))


@pytest.mark.campaign("workloads")
def test_early_stopping_finds_a_top_three_run_with_less_than_half_the_steps_although_the_leader_dies(lab, project):
    write(project, "print_only.py")
    grid = "--grid lr=0.003,0.03,0.3 --grid bs=8,32,128 --grid decay=0,0.1,1 --at-once 6"
    command = "python train.py --lr {lr} --bs {bs} --decay {decay} --pause 1"
    array = project.run(f"{SUBMIT} {grid} {METRIC} --stop-early val -- {command}").strip()
    eventually(lambda: lab.job(array)["stopped_early_count"] >= 8)
    lab.leader().run("kill -KILL $(cat p2p-fleet/data/*/node.lock)")  # its keeper restarts it
    record = lab.wait_for(array, "completed", "failed")
    assert (record["state"], record["counts"]["completed"]) == ("completed", 27)

    runs = members(lab, array)
    logs = f"cat p2p-fleet/data/*/jobs/{array}.*/stdout"
    share = sum(len(losses(host.attempt(logs).stdout)) for host in lab.hosts.values()) / (27 * EPOCHS)
    place = true_ranking(project, runs).index(fetched_params(project, array, ("lr", "bs", "decay"))) + 1
    print(f"{record['stopped_early_count']} of 27 stopped, {share:.0%} of the steps, the winner's true rank is {place}")
    assert share <= MOST_STEPS
    assert place <= 3
    assert all(run["outputs"] for run in runs if run["stopped_early"])
