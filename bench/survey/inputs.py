"""The inputs of the survey's rows. Each function writes into the client's folder, or changes the cluster."""

from __future__ import annotations

import json
import random
import subprocess
import sys
from pathlib import Path
from typing import Any

import yaml

from bench.survey.bed import Bed, RowFailed
from tests.support.nodes import wait_until

CLAIM_JOBS = 500
METRICS = ("val", "train", "accuracy", "recall", "speed", "norm")
WAITS = {"command": ["train"], "requires": {"gpus": 1}}  # no node has a GPU
# Writes distinct files, half of them into one folder and half into many nested ones.
WRITE_FILES = """
import os, sys
os.chdir(sys.argv[1])
for n in range(int(sys.argv[2])):
    folder = "flat" if n % 2 else f"deep/{n % 7}/{n % 11}/{n // 2000}"
    os.makedirs(folder, exist_ok=True)
    with open(f"{folder}/{n}.txt", "w") as file:
        file.write(f"file {n}")
"""
TRAIN = """
import json, os, sys
with open(os.environ["P2P_JOB_DIR"] + "/reports.jsonl", "a") as reports:
    for step in range(int(sys.argv[1])):
        print(f"step {step}: val loss {1 / (step + 1):.6f} lr 0.001")
        print(json.dumps({"step": step, "loss": 1 / (step + 1), "accuracy": step % 97 / 97}), file=reports)
"""


def programs(bed: Bed) -> None:
    (bed.folder / "write_files.py").write_text(WRITE_FILES)
    (bed.folder / "train.py").write_text(TRAIN)


def batches(bed: Bed) -> None:
    """Job files of jobs that stay pending: with distinct requirements, in one chain, and as named steps."""
    numbers = range(bed.size)
    distinct = [WAITS | {"name": f"run {n}", "requires": {"gpus": 1, "memory_mb": 100 + n}} for n in numbers]
    _write_json(bed.folder / "distinct.json", {"jobs": distinct})
    chain = [WAITS | {"depends_on": [f"#{n - 1}"] if n else []} for n in numbers]
    _write_json(bed.folder / "chain.json", {"jobs": chain})
    steps = [
        {"name": f"step{n}", "command": ["train", str(n)], "gpus": 1, "no-cwd": True}
        | ({"depends-on": [f"step{n // 2}"]} if n else {})
        for n in numbers
    ]
    (bed.folder / "steps.yaml").write_text(yaml.safe_dump(steps))
    _write_json(bed.folder / "one.json", WAITS)


def finish_runs(bed: Bed) -> None:
    """A scripted worker completes the pending runs, each with six numbers."""
    draw, left = random.Random(1).random, bed.size
    resources = {"cpus": 1, "labels": {"scripted": "yes"}}
    claim = {"worker": "w", "resources": resources, "max_jobs": CLAIM_JOBS, "wait_seconds": 5}
    while left:
        items = [
            {"id": job["id"], "attempt": job["attempt"], "worker": "w", "result": {name: draw() for name in METRICS}}
            for job in _post(bed, "/worker/claim", claim)["jobs"]
        ]
        _post(bed, "/worker/complete", {"items": items})
        left -= len(items)


def team(bed: Bed) -> None:
    """Users with a quota and a secret each, and a definition with as many kinds and schedules."""
    for n in range(bed.size):
        _post(bed, "/users", {"name": f"user{n}", "role": "member"})
        _post(bed, "/quotas", {"user": f"user{n}", "gpus": 4})
        _post(bed, f"/secrets/key{n}?user=user{n}", {"value": f"secret value {n}"})
    kinds = {f"kind{n}": WAITS | {"populate": {"pending": 2}} for n in range(bed.size)}
    schedules = {f"nightly{n}": {"cron": f"{n % 60} 3 1 1 *", "job": {"kind": f"kind{n}"}} for n in range(bed.size)}
    (bed.folder / "jobs.yaml").write_text(
        yaml.safe_dump(json.loads(json.dumps({"kinds": kinds, "schedules": schedules})))
    )


def components(bed: Bed) -> None:
    parts = {
        "players": {"command": "echo played > game", "count": bed.size, "cpus": 0.01, "output": "game"},
        "helper": {"command": "sleep 900", "cpus": 0.01},
    }
    (bed.folder / "game").mkdir()
    (bed.folder / "game/game.yaml").write_text(yaml.safe_dump({"name": "game", "components": parts}, sort_keys=False))


def crowd(bed: Bed) -> None:
    """Simulated members with eight GPUs each join the node."""
    node = bed.cluster.all[0]
    command = [sys.executable, "-m", "bench.survey.crowd", "--node", node.address, "--members", str(bed.size)]
    process = bed.cleanup.enter_context(subprocess.Popen(command, env=bed.variables, stdout=subprocess.DEVNULL))
    bed.cleanup.callback(process.kill)

    def are_known() -> bool:
        members = node.request("GET", "/nodes")[1]["nodes"].values()
        return sum(member["resources"] is not None for member in members) >= bed.size - 2

    wait_until(are_known, every=1.0)


def _write_json(path: Path, body: object) -> None:
    path.write_text(json.dumps(body))


def _post(bed: Bed, path: str, body: object) -> Any:
    status, response = bed.cluster.all[0].request("POST", path, body)
    if status >= 300:
        raise RowFailed(f"POST {path}: {status} {response}")
    return response
