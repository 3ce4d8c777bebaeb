"""A program that needs room for three checkpoints completes on a volume with a hidden quota of five."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from tests.support.inside import p2pctl
from tests.support.nodes import QUICK, ClusterProcesses, wait_until
from tests.support.repository import ROOT
from tests.support.volumes import hidden_quota

SAVE_MB = 48
SAVES = 6
# A job has one snapshot in eight seconds, so an epoch takes longer.
TRAIN = f"""
import os, pathlib, signal, sys, time
out = pathlib.Path("checkpoints")
out.mkdir(exist_ok=True)
saved = sorted(out.glob("step-*.ckpt"))
assert all(path.stat().st_size == {SAVE_MB} << 20 for path in saved), "a partial checkpoint was restored"
first = int(saved[-1].read_bytes()[:8]) + 1 if saved else 1
print("starts at", first, flush=True)
for step in range(first, {SAVES} + 1):
    time.sleep(9 if step > 1 else 0)
    path = out / f"step-{{step}}.ckpt"
    try:
        with path.open("wb") as file:
            file.write(b"%8d" % step + os.urandom(({SAVE_MB} << 20) - 8))
    except OSError:
        if sys.argv[1].startswith("cleans up"):
            path.unlink()
        if sys.argv[1] == "cleans up":
            raise
        sys.exit(1)
    (out / f"step-{{step - 2}}.ckpt").unlink(missing_ok=True)
"""


@pytest.mark.campaign("crashes")
@pytest.mark.parametrize("nodes", [1, 2])
@pytest.mark.parametrize("case", ["declared", "silent", "cleans up", "cleans up silently"])
def test_program_completes_at_once_if_the_capacity_is_declared_and_otherwise_after_one_retry(tmp_path, case, nodes):
    project = tmp_path / "project"
    project.mkdir()
    (project / "train.py").write_text(TRAIN)
    settings = {**QUICK, "queue": {"min_free_disk_mb": 16}}
    node_flags = {"n2": ["--no-worker", "--no-voter"]}
    with (
        hidden_quota(tmp_path / "n1/data", 5 * SAVE_MB << 20),
        ClusterProcesses(tmp_path, nodes, flags=["--no-populate"], settings=settings, each=node_flags) as cluster,
    ):
        node = cluster["n1"]
        if case == "declared":
            node.settings = {**settings, "files": {"capacity_mb": 5 * SAVE_MB}}
        cluster.start(voters=1)
        command = [sys.executable, "-m", "p2p", "run", sys.executable, "train.py", case]
        env = {**os.environ, "P2P_URL": node.url, "PYTHONPATH": str(ROOT)}
        done = subprocess.run(command, cwd=project, env=env, capture_output=True, text=True, timeout=900)
        print(done.stdout, done.stderr)
        assert done.returncode == 0
    assert done.stdout.count("starts at") <= (1 if case == "declared" else 2)
    assert "no snapshot can be taken" not in done.stderr
    assert "attempt 3" not in done.stderr
    assert done.stdout.count("starts at 1") == 1
    assert sorted(path.name for path in project.glob("checkpoints/*")) == ["step-5.ckpt", "step-6.ckpt"]


@pytest.mark.campaign("crashes")
def test_job_on_a_volume_without_room_for_copies_survives_the_loss_of_its_machine(tmp_path):
    project = tmp_path / "project"
    project.mkdir()
    (project / "train.py").write_text(TRAIN + "if first == 1: signal.pause()\n")
    settings = {**QUICK, "queue": {"min_free_disk_mb": 16, "lease_seconds": 10}}
    node_flags = {"n2": ["--no-voter"]}
    with (
        hidden_quota(tmp_path / "n2/data", 5 * SAVE_MB << 20),
        ClusterProcesses(tmp_path, 2, flags=["--no-populate"], settings=settings, each=node_flags) as cluster,
    ):
        leader = cluster["n1"]
        cluster["n2"].settings = {**settings, "files": {"capacity_mb": 5 * SAVE_MB}}
        cluster.start(voters=1)
        p2pctl("nodes", "cordon", "n1", via=leader)
        command = ("--working-dir", project, "--output", "checkpoints", "--", sys.executable, "train.py", "silent")
        job = p2pctl("submit", *command, via=leader).id

        def has_last_save():
            p2pctl("fetch", "--include", f"step-{SAVES}.ckpt", job, tmp_path / "fetched", via=leader)
            return any(tmp_path.glob("fetched/**/*.ckpt"))

        wait_until(has_last_save, seconds=600, every=1)
        cluster["n2"].destroy()
        p2pctl("nodes", "uncordon", "n1", via=leader)
        record = leader.wait_for(job, "completed", "failed")
        assert (record["state"], record["attempt"]) == ("completed", 2)
        assert f"starts at {SAVES + 1}" in p2pctl("logs", job, via=leader).out
