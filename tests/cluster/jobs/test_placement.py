"""Placement on real nodes: gangs, preemption with checkpoints, and a reclaimed machine. Placement decisions and pending
reasons are tested in tests/unit/coordination."""

from __future__ import annotations

import re
import signal
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.cli import DONE, REFUSED, begin
from tests.support.inside import p2pctl
from tests.support.nodes import NEVER, ClusterProcesses, NodeProcess, wait_until

SETTINGS = {
    "cluster": {"young_steady_seconds": 0.3},
    "queue": {"lease_seconds": 600, "heartbeat_seconds": 1},
    "placement": {"preempt_after_seconds": 0.2},
}

# Counts until the gate file exists. On SIGTERM it writes its count as a checkpoint.
COUNTER = """
import json, os, pathlib, signal, sys, time
folder, gate, ledger = pathlib.Path(os.environ["P2P_JOB_DIR"]), pathlib.Path(sys.argv[1]), sys.argv[2]
kept = folder / "checkpoint.json"
step = json.loads(kept.read_text())["step"] if kept.exists() else 0
with open(ledger, "a") as book:
    book.write(f"{step}\\n")
def end(*_):
    kept.write_text(json.dumps({"step": step}))
    sys.exit(1)
signal.signal(signal.SIGTERM, end)
while not gate.exists():
    step += 1
    (folder / "progress.json").write_text(json.dumps({"step": step}))
    time.sleep(0.02)
(folder / "result.json").write_text(json.dumps({"step": step}))
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    """Two nodes with one GPU each. n1 is the leader."""
    folder = tmp_path_factory.mktemp("placing")
    with ClusterProcesses(folder, 0, flags=["--no-populate"], settings=SETTINGS) as cluster:
        for name, *flags in (("n1",), ("n2", "--no-voter")):
            file = folder / f"{name}.yaml"
            gpus = [{"model": "A100", "memory_mb": 24_000, "uuid": f"GPU-{name}"}]
            file.write_text(yaml.safe_dump({"cpus": 4, "memory_mb": 8000, "gpus": gpus, "labels": {"at": name}}))
            peers = ["--peers", cluster["n1"].address] if name != "n1" else []
            cluster.make(name, "--resources", str(file), *flags, *peers).start()
        yield cluster


@pytest.fixture
def node(cluster: ClusterProcesses) -> Iterator[NodeProcess]:
    """The leader, once both nodes offer their GPUs. The queue is cleared at teardown.

    A node that the previous test restarted serves requests shortly before its worker claims jobs. Without this wait, a
    job that finds no capacity there would correctly preempt another.
    """
    node = cluster["n1"]
    everywhere = node.submit(command=["true"], nodes=len(cluster.nodes), requires={"gpus": 1}, priority=100)
    node.wait_for(everywhere, "completed")
    yield node
    assert node.request("POST", "/work_queue/clear", {"include_running": True})[0] == 200


def until_open(gate: Path) -> list[str]:
    return ["/bin/sh", "-c", f'while [ ! -e "{gate}" ]; do sleep 0.1; done']


def counter(folder: Path, **more: Any) -> dict[str, Any]:
    script = folder / "counter.py"
    script.write_text(textwrap.dedent(COUNTER))
    command = [sys.executable, str(script), str(folder / "gate"), str(folder / "ledger")]
    return {"command": command, "requires": {"gpus": 1}, **more}


# Each member appends to a ledger. In the first attempt, member 1 fails when the gate opens while the others keep
# running. Each saves a checkpoint on exit, rank 0 slowly. The second attempt records the checkpoint that it received.
GANG = """
echo "$P2P_ATTEMPT $RANK $NODE_RANK $WORLD_SIZE $MASTER_ADDR:$MASTER_PORT $CUDA_VISIBLE_DEVICES $P2P_NODE_ID" >> "$0"
echo "try $P2P_ATTEMPT"; echo "of $RANK"; echo "[$RANK]" > "$P2P_JOB_DIR/result.json"
if [ "$P2P_ATTEMPT" = 2 ]; then cat "$P2P_JOB_DIR/checkpoint.json" > "$0.$RANK"; exit; fi
save () { echo "$RANK" > "$P2P_JOB_DIR/checkpoint.json"; }
if [ "$RANK" = 1 ]; then while [ ! -e "$1" ]; do sleep 0.1; done; save; exit 7; fi
trap 'sleep 2; save; exit 3' TERM
sleep 600 & wait
"""


def test_gang_starts_together_gets_its_ranks_and_is_retried_as_a_whole(node: NodeProcess, tmp_path: Path) -> None:
    ledger, gate = tmp_path / "ledger", tmp_path / "gate"
    job = node.submit(
        command=["/bin/sh", "-c", GANG, str(ledger), str(gate)],
        nodes=2,
        requires={"gpus": 1},
        retry_backoff_seconds=0.1,
    )
    following = begin("logs", "-f", job, via=node)
    assert following.stdout is not None
    first = [following.stdout.readline() for _ in range(4)]
    gate.touch()
    error = node.wait_for(job, "waiting", "completed")["error"]
    record = node.wait_for(job, "completed", "failed")
    assert error is None or re.match(r"rank 1 on n\d: exit code 7", error), error
    assert (record["state"], record["attempt"], record["failed_attempts"]) == ("completed", 2, 1)
    assert record["result"] == [0]
    told, err = following.communicate(timeout=NEVER)
    assert following.returncode == DONE, err
    for at, lines in enumerate((b"".join(first), told), 1):
        said = sorted(f"{n} | {text}" for n in range(2) for text in (f"try {at}", f"of {n}"))
        assert sorted(lines.decode().splitlines()) == said, err
    members = [line.split() for line in ledger.read_text().splitlines()]
    assert len(members) == 4, "each ran twice"
    again = sorted(member for member in members if member[0] == "2")
    assert [member[1:4] for member in again] == [[str(rank), str(rank), "2"] for rank in range(2)]
    assert len({member[4] for member in again}) == 1, "all members have the same master address"
    assert [member[5:] for member in again] == [
        [f"GPU-{member['worker']}", member["worker"]] for member in record["members"]
    ]
    saved = [Path(f"{ledger}.{rank}").read_text() for rank in range(2)]
    assert saved == ["0"] * 2, "rank 0's checkpoint is used, and it has time to save"
    assert p2pctl("logs", job, "--attempt", 1, "--rank", 0, via=node).out == "try 1\nof 0\n"
    assert p2pctl("logs", job, "--rank", 1, via=node).out == "try 2\nof 1\n"
    assert p2pctl("logs", job, "--node", record["members"][0]["worker"], via=node).out == "try 2\nof 0\n"
    p2pctl("logs", job, "--rank", 2, via=node).refused(REFUSED, "has no rank 2")


def test_low_priority_job_is_preempted_and_resumes_from_its_checkpoint(node: NodeProcess, tmp_path: Path) -> None:
    low = node.submit(**counter(tmp_path, priority=10), max_attempts=1)
    other = node.submit(command=["sleep", "600"], requires={"gpus": 1}, priority=60)
    for job in (low, other):
        node.wait_for(job, "running")
    reached = lambda: (node.job(low).get("progress") or {}).get("step", 0) > 5  # noqa: E731
    wait_until(reached)
    gate = tmp_path / "urgent"
    urgent = node.submit(command=until_open(gate), requires={"gpus": 1}, priority=90)
    node.wait_for(urgent, "running")
    record = node.job(low)
    assert (record["state"], record["failed_attempts"]) == ("pending", 0), "preemption does not count as a failure"
    assert record["reason"] == "released: preempted"
    assert record["checkpoint"]["step"] > 5
    assert node.job(other)["state"] == "running"
    gate.touch()
    node.wait_for(low, "running")
    (tmp_path / "gate").touch()
    done = node.wait_for(low, "completed")
    first, second = map(int, (tmp_path / "ledger").read_text().split())
    assert (first, second) == (0, record["checkpoint"]["step"]), "it resumed from its checkpoint"
    assert (done["attempt"], done["result"]["step"] >= second) == (2, True)


@pytest.mark.campaign("variants")
def test_node_with_drain_on_sigterm_releases_its_jobs_and_stops(
    cluster: ClusterProcesses, node: NodeProcess, tmp_path: Path
) -> None:
    spot = cluster["n2"]
    assert spot.kill(signal.SIGTERM) == 0
    spot.settings = {**SETTINGS, "work": {"drain_on_sigterm": True, "notice_seconds": 30}}
    spot.start()
    at_spot = {"gpus": 1, "labels": {"at": spot.node_id}}
    job = node.submit(**{**counter(tmp_path, grace_seconds=30), "requires": at_spot}, max_attempts=1)
    node.wait_for(job, "running")
    wait_until(lambda: (node.job(job).get("progress") or {}).get("step", 0) > 5)
    assert spot.kill(signal.SIGTERM) == 0
    record = node.job(job)
    assert (record["state"], record["reason"], record["failed_attempts"]) == ("pending", "released: drained", 0)
    spot.settings = SETTINGS
    spot.start()
    node.wait_for(job, "running")  # the restarted node is not draining
    (tmp_path / "gate").touch()
    assert node.wait_for(job, "completed")["attempt"] == 2
