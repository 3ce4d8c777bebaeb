"""The variables that a job gets for experiment trackers, and what overrides them."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from config.settings import WorkerSettings
from coordination.scheduling.fit import Offer
from p2p.features.experiments.trackers import Trackers
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.hooks import WorkerHooks
from p2p.worker.launch.start_specs import StartSpecs

GANG = {"rank": 1, "members": ["a", "b"], "addresses": ["a", "b"], "master_addr": "a", "master_port": 20_000}
GIT = {"commit": "c0ffee", "dirty": False}
ARRAY = {"id": "1m85", "index": 7, "size": 9}


@pytest.mark.parametrize(
    ("more", "found", "tags"),
    [
        ({}, {}, {}),
        ({"name": 'ü "1", $X'}, {"WANDB_NAME": 'ü "1", $X'}, {"p2p.name": 'ü "1", $X'}),
        ({"name": 65 * "ü"}, {}, {"p2p.name": 65 * "ü"}),
        ({"array": ARRAY}, {"WANDB_RUN_GROUP": "1m85"}, {"p2p.array": "1m85"}),
        ({"gang": GANG}, {"WANDB_RUN_GROUP": "1m85.7"}, {"p2p.rank": "1"}),
        ({"git": GIT, "working_dir": "0" * 64}, {}, {"mlflow.source.git.commit": "c0ffee"}),
        ({"git": GIT}, {}, {}),
    ],
    ids=[
        "a bare job",
        "a name is text",
        "a name too long for W&B",
        "of an array",
        "of a gang",
        "an upload",
        "in a checkout",
    ],
)
def test_runs_are_named_tagged_and_grouped(more: dict[str, Any], found: dict[str, str], tags: dict[str, str]) -> None:
    told = Trackers().variables(LocalJob(id="1m85.7", attempt=2, spec=ClaimedSpec(more), directory=""))
    assert json.loads(told.pop("MLFLOW_RUN_CONTEXT")) == {"p2p.job": "1m85.7", "p2p.attempt": "2", **tags}
    assert told == found


def test_variables_of_the_job_and_the_node_take_precedence(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WANDB_RUN_GROUP", "of the node")
    place = Allocations("n1", Offer(node="n1", cpus=4), tmp_path, 8)
    job = {"id": "j", "attempt": 1, "command": ["true"], "name": "mine", "array": ARRAY, "env": {"WANDB_NAME": "own"}}
    env = StartSpecs(place, WorkerHooks([Trackers()]), "").of(place.add(job), WorkerSettings()).env
    assert (env["WANDB_NAME"], env["WANDB_RUN_GROUP"]) == ("own", "of the node")
    assert (env["P2P_JOB_NAME"], env["P2P_JOB_GROUP"]) == ("mine", "default")
