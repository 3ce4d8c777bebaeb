"""Every node of a real cluster names the configuration that is not in force."""

from __future__ import annotations

import json

from tests.support.cli import p2pctl
from tests.support.nodes import QUICK, ClusterProcesses, wait_until

JOBS = "kinds:\n  selfplay: {command: [echo, '{sims}'], params: {sims: %d}, timeout_seconds: 7200}\n"
SETTINGS = {**QUICK, "health": {"interval_seconds": 0.3}, "alerts": {"calm_seconds": 0}}


def alert(node, name):
    queue = node.status().get("work_queue") or {}
    return next((row["message"] for row in queue.get("alerts", ()) if row["alert"] == name), "")


def findings(node, words):
    found = json.loads(p2pctl("cluster", "doctor", "--json", via=node).out)["findings"]
    return [(finding["check"], finding["level"]) for finding in found if words in finding["says"]]


def test_edits_and_variables_are_named_until_they_are_in_force(tmp_path):
    with ClusterProcesses(tmp_path, settings=SETTINGS) as cluster:
        voters = cluster.all
        worker = cluster.make("w1", "--no-voter", "--peers", cluster.peers())
        files = {node: tmp_path / f"{node.node_id}.yaml" for node in cluster.all}
        for node, file in files.items():
            file.write_text(JOBS % 100)
            node.flags += ["--jobs-file", str(file)]
        cluster["n2"].environment = {"RINGRIFT_SELFPLAY_TIMEOUT": "14400"}
        cluster.start(voters=3)
        wait_until(lambda: "RINGRIFT_SELFPLAY_TIMEOUT" in alert(worker, "voters_differ"))

        for file in files.values():
            file.write_text(JOBS % 800)
        wait_until(lambda: all("on n1, n2, n3, w1, " in alert(node, "jobs_file_differs") for node in cluster.all))
        # The worker learns by gossip which nodes have alerts.
        wait_until(lambda: "kinds.selfplay.params.sims is 800 (100 before)" in p2pctl("status", via=worker).out)
        assert p2pctl("status", via=worker).code == 0
        wait_until(lambda: findings(worker, "sims is 800") == [("configuration", "warning")])

        for node in voters:
            assert p2pctl("nodes", "daemons", "restart", "queue_populator", via=node).code == 0
        wait_until(lambda: alert(worker, "jobs_file_differs").startswith("on w1, "))

        files[worker].write_text(JOBS % 900)
        assert p2pctl("jobs", "apply", files[worker], via=worker).code == 0
        wait_until(lambda: alert(worker, "timeout_ignored").startswith("on n2, "))
        wait_until(lambda: not alert(worker, "jobs_file_differs") and not alert(worker, "voters_differ"))

        cluster.leader().kill()
        files[worker].write_text(JOBS % 50)
        wait_until(lambda: "sims is 50 (900 in force)" in alert(worker, "jobs_file_differs"))
