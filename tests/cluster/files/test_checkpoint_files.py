"""Checkpoint files survive the loss of their machine: training resumes on another node, with no shared disk."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.support.nodes import QUICK, ClusterProcesses, NodeProcess, wait_until

DEATHS = int(os.environ.get("P2P_CRASH_ROUNDS", "3"))
MEASURED = "P2P_CRASH_ROUNDS" in os.environ  # assumes an idle machine, which copies each save before the next
# Large checkpoints stall the disk for every other test that runs at the same time.
EVERY_SECONDS, SIZE = (10.0, 200_000_000) if MEASURED else (1.0, 2_000_000)
# Resumes from the newest step that it finds. It saves a step when a file `go` appears in its folder, or EVERY seconds
# after the last save. Each step is a folder with SIZE bytes of weights. A file `end` makes it report its starting step
# and exit.
TRAINING = """
import json, os, pathlib, shutil, time
job, saves = (pathlib.Path(os.environ[name]) for name in ("P2P_JOB_DIR", "P2P_CHECKPOINT_DIR"))
found = sorted(int(path.name.partition("-")[2]) for path in saves.iterdir())
for old in found:
    assert (saves / f"step-{old}" / "weights").read_bytes()[:9] == b"%09d" % old
begun = step = max(found, default=0)
(job / "progress.json").write_text(json.dumps({"begun": begun}))

def save():
    global step
    step += 1
    draft = saves / f"step-{step}.tmp"
    draft.mkdir()
    (draft / "weights").write_bytes(b"%09d" % step + os.urandom(int(os.environ["SIZE"])))
    draft.rename(saves / f"step-{step}")
    (job / "saved.new").write_text(str(step))
    (job / "saved.new").replace(job / "saved")

every, last = float(os.environ["EVERY"]), time.monotonic()
while not (job / "end").exists():
    if (job / "go").exists():
        (job / "go").unlink()
        save()
    if every and time.monotonic() - last >= every:
        last = time.monotonic()
        save()
        for old in range(step - 1):
            shutil.rmtree(saves / f"step-{old}", ignore_errors=True)
    time.sleep(0.02)
(job / "result.json").write_text(json.dumps({"begun": begun, "step": step}))
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    settings = {**QUICK, "queue": {"lease_seconds": 3, "heartbeat_seconds": 0.5}, "health": {"interval_seconds": 0.5}}
    folder = tmp_path_factory.mktemp("saves")
    with ClusterProcesses(folder, 3, flags=["--no-populate"], settings=settings) as cluster:
        yield cluster.start(voters=3)


class Training:
    """One training job, on whichever node it runs."""

    def __init__(self, cluster: ClusterProcesses, *, size: int = 100, every: float = 0) -> None:
        self.cluster = cluster
        self.id = cluster["n1"].submit(
            command=[sys.executable, "-c", TRAINING],
            env={"SIZE": str(size), "EVERY": str(every)},
            requires={"cpus": 0.1},
            max_attempts=100,
            retry_backoff_seconds=0,
        )

    @property
    def record(self) -> dict[str, Any]:
        return next(node for node in self.cluster.all if node.running).job(self.id)

    def begun(self, attempt: int) -> tuple[NodeProcess, int]:
        """Wait for this attempt to start, and return its node and the step that it resumed from."""

        def found() -> tuple[NodeProcess, int] | None:
            record = self.record
            if record["state"] != "running" or record["attempt"] < attempt or not record["progress"]:
                return None
            return self.cluster[record["worker"]], record["progress"]["begun"]

        node, step = wait_until(found)
        return node, step

    def folder(self, node: NodeProcess) -> Path:
        return node.data / "jobs" / f"{self.id}.{self.record['attempt']}"

    def save(self, node: NodeProcess, step: int) -> None:
        """Make the job save the next step, and wait until the step is in its folder."""
        folder = self.folder(node)
        (folder / "go").touch()
        wait_until(lambda: (folder / "saved").exists() and (folder / "saved").read_text() == str(step))

    def kept(self) -> int:
        """The newest step that the journal names."""
        return next((int(saved["name"].removeprefix("step-")) for saved in self.record["checkpoints"]), 0)

    def wait_kept(self, step: int) -> None:
        wait_until(lambda: self.kept() >= step)

    def end(self, node: NodeProcess) -> dict[str, Any]:
        (self.folder(node) / "end").touch()
        return node.wait_for(self.id, "completed")


def test_training_resumes_on_another_node_from_its_checkpoint(cluster: ClusterProcesses) -> None:
    """All processes on the machine are killed before the newest step is known to be copied."""
    training = Training(cluster)
    doomed, _ = training.begun(1)
    for step in (1, 2):
        training.save(doomed, step)
        training.wait_kept(step)
    training.save(doomed, 3)
    doomed.destroy()
    successor, begun = training.begun(2)
    assert successor is not doomed
    assert begun in (2, 3)
    assert training.end(successor)["result"] == {"begun": begun, "step": begun}
    cluster.restore()


def test_progress_survives_a_change_of_leader(cluster: ClusterProcesses) -> None:
    """The job writes its progress only once, and leaders keep progress only in memory."""
    training = Training(cluster)
    training.begun(1)
    old = cluster.leader()
    old.kill()
    cluster.leader(other_than=old)
    cluster.restore()
    node, begun = training.begun(1)
    assert begun == 0
    training.end(node)


@pytest.mark.campaign("crashes")
def test_training_never_resumes_behind_its_recorded_checkpoint(cluster: ClusterProcesses) -> None:
    """The node may die while saving, copying, reporting or restoring a checkpoint. The number of lost saves depends on
    the speed of the machine."""
    dice, training, attempt = Random(7), Training(cluster, size=SIZE, every=EVERY_SECONDS), 0
    for death in range(DEATHS):
        node, begun = training.begun(attempt + 1)
        attempt = training.record["attempt"]
        told = training.folder(node) / "saved"
        wait_until(lambda told=told, least=begun + 3: told.exists() and int(told.read_text()) >= least)
        if not MEASURED:
            training.wait_kept(begun + 1)
        time.sleep(dice.uniform(0, EVERY_SECONDS))
        kept = training.kept()
        node.destroy()
        had = int(told.read_text())
        _, begun = training.begun(attempt + 1)
        print(f"death {death}: {had} steps were saved, resuming from {begun}")
        assert kept <= begun <= had + 1
        assert not MEASURED or begun >= had - 2
        cluster.restore()
