"""A machine dies with its runner and jobs. The jobs resume elsewhere from their last checkpoints, and an alert is
raised."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

from tests.support.nodes import QUICK, ClusterProcesses, wait_until

# Writes a checkpoint and runs until its machine dies. The next attempt returns the checkpoint as its result.
SCRIPT = """
if [ -e "$P2P_JOB_DIR/checkpoint.json" ]; then cp "$P2P_JOB_DIR/checkpoint.json" "$P2P_JOB_DIR/result.json"; exit; fi
echo '{"step": 10}' > "$P2P_JOB_DIR/checkpoint.json"
sleep 600
"""


def test_jobs_of_a_dead_machine_run_again_elsewhere_from_their_last_checkpoint(tmp_path: Path) -> None:
    """The dead machine was the leader. The checkpoint survives because it is in the journal."""
    settings = {**QUICK, "queue": {"lease_seconds": 3, "heartbeat_seconds": 0.5}, "health": {"interval_seconds": 0.5}}
    with ClusterProcesses(tmp_path, 3, flags=["--no-populate"], settings=settings) as cluster:
        doomed = cluster.start(voters=3).wait_voters(3)
        survivors = cluster.followers()
        for successor in survivors:
            assert successor.request("POST", f"/nodes/{successor.node_id}/cordon")[0] == 200
        command = ["/bin/sh", "-c", SCRIPT]
        job = survivors[0].submit(command=command, requires={"cpus": 0.1}, max_attempts=50, retry_backoff_seconds=0)
        wait_until(lambda: survivors[0].job(job)["checkpoint"] == {"step": 10})
        for successor in survivors:
            assert successor.request("POST", f"/nodes/{successor.node_id}/uncordon")[0] == 200
        doomed.destroy()
        record = survivors[0].wait_for(job, "completed")
        assert record["worker"] != doomed.node_id
        assert record["result"] == {"step": 10}
        said = f"node {doomed.node_id} is dead"

        def alerted() -> dict[str, Any] | None:
            queue = survivors[0].request("GET", "/work_queue_status")[1]
            alerts = {alert["alert"]: alert for alert in queue.get("alerts", ())}
            return queue if f"node_dead:{doomed.node_id}" in alerts else None

        queue = wait_until(alerted)
        alert = next(alert for alert in queue["alerts"] if alert["alert"] == f"node_dead:{doomed.node_id}")
        assert alert["severity"] == "critical"
        assert re.match(rf"{said}: .* since 20", alert["message"]), alert
        assert not queue["health"]["is_healthy"]
        assert said in queue["health"]["message"]
