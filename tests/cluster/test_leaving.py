"""Nodes that leave permanently hand over their votes, jobs and files first."""

from __future__ import annotations

import signal
from pathlib import Path
from typing import Any

from tests.nodes import QUICK, ClusterProcesses, NodeProcess, wait_until
from tests.orders import p2pctl

SMALL = {"cpus": 0.1}
# Ignores SIGTERM apart from saving, so that only the end of its grace period stops it.
SLOW_TO_STOP = """
if [ -e "$P2P_CHECKPOINT_DIR/state" ]; then cp "$P2P_CHECKPOINT_DIR/state" "$P2P_OUTPUT_DIR/out"; exit; fi
trap 'echo saved > "$P2P_CHECKPOINT_DIR/state"' TERM
touch "$1"
while true; do sleep 0.1; done
"""


def produce(via: NodeProcess, on: str, text: str) -> str:
    """Runs a job on a node, with `text` as its output."""
    command = ["/bin/sh", "-c", f'echo {text} > "$P2P_OUTPUT_DIR/out"']
    job = via.submit(command=command, requires={**SMALL, "node": on})
    via.wait_for(job, "completed")
    return job


def output_of(via: NodeProcess, job: str, folder: Path) -> str:
    fetched = p2pctl("fetch", job, folder / job, via=via)
    assert fetched.code == 0, fetched.err
    return (folder / job / "out").read_text().strip()


def row_of(via: NodeProcess, node: str) -> dict[str, Any]:
    return dict(via._led("GET", "/nodes")[1]["nodes"][node])


def test_spot_workers_that_leave_one_after_the_other_lose_nothing(tmp_path: Path) -> None:
    """With one copy of each file, only the hand-over can save it. The notice is shorter than the grace period."""
    settings = {**QUICK, "files": {"copies": 1}, "work": {"drain_on_sigterm": True, "notice_seconds": 12}}
    each = {"n2": ["--no-voter"], "n3": ["--no-voter"]}
    with ClusterProcesses(tmp_path, 3, flags=["--no-populate"], settings=settings, each=each) as cluster:
        home, first, second = cluster.start().all
        jobs = {name: produce(home, name, name) for name in ("n2", "n3")}
        for name in ("n1", "n3"):
            assert home.request("POST", f"/nodes/{name}/cordon")[0] == 200
        started = tmp_path / "started"
        jobs["saved"] = home.submit(command=["/bin/sh", "-c", SLOW_TO_STOP, "sh", str(started)], requires=SMALL)
        wait_until(started.exists)
        for spot in (first, second):
            assert spot.kill(signal.SIGTERM) == 0
            assert "leaving: safe to stop" in spot.log_text
            spot.destroy()
        assert home.request("POST", "/nodes/n1/uncordon")[0] == 200
        home.wait_for(jobs["saved"], "completed")
        assert [output_of(home, job, tmp_path) for job in jobs.values()] == list(jobs)
