"""Machines die or become unreachable. Their jobs resume elsewhere and finish once, and alerts name what is lost."""

from __future__ import annotations

import re
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.cluster.crashes import job_processes
from tests.support.cli import DONE
from tests.support.inside import p2pctl
from tests.support.nodes import QUICK, ClusterProcesses, NodeProcess, destroy, wait_until
from tests.support.processes import wait_ended

SETTINGS = {**QUICK, "queue": {"lease_seconds": 3, "heartbeat_seconds": 0.5}, "health": {"interval_seconds": 0.5}}
RETRIED = {"requires": {"cpus": 0.1}, "max_attempts": 50, "retry_backoff_seconds": 0}
# Writes a checkpoint and runs until its machine dies. The next attempt returns the checkpoint as its result.
SCRIPT = """
if [ -e "$P2P_JOB_DIR/checkpoint.json" ]; then cp "$P2P_JOB_DIR/checkpoint.json" "$P2P_JOB_DIR/result.json"; exit; fi
echo '{"step": 10}' > "$P2P_JOB_DIR/checkpoint.json"
sleep 600
"""


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    with ClusterProcesses(tmp_path_factory.mktemp("machines"), 3, flags=["--no-populate"], settings=SETTINGS) as made:
        yield made


@pytest.fixture
def cluster(shared: ClusterProcesses) -> ClusterProcesses:
    """Three running voters."""
    shared.restore()
    return shared


def alert_of(node: NodeProcess, name: str) -> dict[str, Any]:
    """Waits until the alert is active."""

    def active() -> dict[str, Any] | None:
        alerts = node.request("GET", "/work_queue_status")[1].get("alerts", ())
        return next((alert for alert in alerts if alert["alert"] == name), None)

    return dict(wait_until(active))


def test_survivor_of_two_lost_machines_is_recovered_and_names_the_lost_files(tmp_path: Path) -> None:
    """The two machines were voters, and had both copies of a job's outputs. This is the first test, so that the shared
    cluster does not run beside its own."""
    with ClusterProcesses(tmp_path, 3, flags=["--no-populate"], settings=QUICK) as cluster:
        via = cluster.start(voters=3)["n1"]
        job = via.submit(command=["sh", "-c", 'echo 42 > "$P2P_OUTPUT_DIR/answer"'])
        waiting = via.submit(command=["true"], requires={"cpus": 900})
        (left,) = via.wait_for(job, "completed")["outputs"]

        def holders() -> list[NodeProcess]:
            return [node for node in cluster.all if any((node.data / "files/trees").glob(f"{left['root']}.*"))]

        wait_until(lambda: len(holders()) == 2)
        (survivor,) = (node for node in cluster.all if node not in holders())
        cluster.wait_equal()
        destroy(holders())
        wait_until(lambda: survivor.status().get("not_ready") == "no leader")
        assert survivor.request("POST", "/jobs", {"command": ["true"]}, headers={"X-P2P-Deadline-Ms": "200"})[0] == 503

        assert survivor.kill(signal.SIGTERM) == 0
        assert p2pctl("cluster", "recover", "--data-dir", survivor.data, "--i-accept-data-loss").code == DONE
        survivor.settings = {**QUICK, "files": {"replace_after_seconds": 0.5}, "health": {"interval_seconds": 0.5}}
        survivor.start()
        assert [survivor.job(job_id)["state"] for job_id in (job, waiting)] == ["completed", "pending"]
        alert = alert_of(survivor, "files_lost")
        assert alert["severity"] == "critical" and job in alert["message"]
        assert job in p2pctl("files", "missing", via=survivor).out
        fetched = p2pctl("fetch", job, tmp_path / "out", via=survivor)
        assert fetched.code != DONE and "its outputs are lost" in fetched.err

        assert p2pctl("retry", job, via=survivor).code == DONE
        wait_until(lambda: (now := survivor.job(job))["state"] == "completed" and now["attempt"] == 2)
        assert p2pctl("fetch", job, tmp_path / "out", via=survivor).code == DONE
        assert (tmp_path / "out/answer").read_text() == "42\n"


@pytest.mark.quick
def test_jobs_of_a_dead_machine_run_again_elsewhere_from_their_last_checkpoint(cluster: ClusterProcesses) -> None:
    """The dead machine was the leader. The checkpoint survives because it is in the journal."""
    doomed = cluster.leader()
    survivors = [node for node in cluster.all if node is not doomed]
    for successor in survivors:
        assert successor._led("POST", f"/nodes/{successor.node_id}/cordon")[0] == 200
    job = survivors[0].submit(command=["/bin/sh", "-c", SCRIPT], **RETRIED)
    wait_until(lambda: survivors[0].job(job)["checkpoint"] == {"step": 10})
    for successor in survivors:
        assert successor._led("POST", f"/nodes/{successor.node_id}/uncordon")[0] == 200
    doomed.destroy()
    record = survivors[0].wait_for(job, "completed")
    assert record["worker"] != doomed.node_id
    assert record["result"] == {"step": 10}
    alert, said = alert_of(survivors[0], f"node_dead:{doomed.node_id}"), f"node {doomed.node_id} is dead"
    assert alert["severity"] == "critical"
    assert re.match(rf"{said}: .* since 20", alert["message"]), alert
    health = survivors[0]._led("GET", "/work_queue_status")[1]["health"]
    assert not health["is_healthy"] and said in health["message"]


@pytest.mark.quick
def test_late_result_of_an_unreachable_node_is_rejected(cluster: ClusterProcesses, tmp_path: Path) -> None:
    """The node is frozen, but its job keeps running and finishes before the next attempt does."""
    script = f"""
    touch {tmp_path}/on-$P2P_NODE_ID; until [ -e {tmp_path}/end-$P2P_NODE_ID ]; do sleep 0.1; done
    echo "[$P2P_ATTEMPT]" > "$P2P_JOB_DIR/result.json"
    """
    job = cluster["n1"].submit(command=["/bin/sh", "-c", script], **RETRIED)
    first = cluster["n1"].wait_for(job, "running")
    away = cluster[first["worker"]]
    via = next(node for node in cluster.all if node is not away)
    wait_until((tmp_path / f"on-{away.node_id}").exists)
    old = job_processes(away, job)
    away.freeze()
    wait_until(lambda: (now := via.job(job))["state"] == "running" and now["worker"] != away.node_id)
    (tmp_path / f"end-{away.node_id}").touch()
    wait_ended(old)
    away.thaw()
    late = {"id": job, "attempt": first["attempt"], "worker": away.node_id, "result": [first["attempt"]]}
    assert away._led("POST", "/worker/complete", late)[0] == 409
    for name in cluster.nodes:
        (tmp_path / f"end-{name}").touch()
    record = via.wait_for(job, "completed")
    assert record["result"] == [record["attempt"]] != late["result"]
    assert [step["state"] for step in record["history"]].count("completed") == 1
