"""A training loop from jobs.yaml reaches its `until` condition on a real node that is killed repeatedly."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import yaml

from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess, queue_of, wait_until

# Each iteration appends its number to those of the earlier ones, and reports the count.
LEARN = """
cat state/numbers > "$P2P_OUTPUT_DIR/numbers" 2>&-
echo {iteration} >> "$P2P_OUTPUT_DIR/numbers"
echo "{\\"numbers\\": $(wc -l < "$P2P_OUTPUT_DIR/numbers")}" > "$P2P_JOB_DIR/result.json"
"""
ENOUGH = 6
LOOP = {
    "until": {"iteration": 50, "numbers": ENOUGH},
    "jobs": [
        {"command": ["true"], "array": "1-2", "requires": {"cpus": 0.1}},
        {"command": ["sh", "-c", LEARN], "depends_on": ["#0"], "requires": {"cpus": 0.1}},
    ],
}


def tags(node: NodeProcess) -> list[str]:
    """The tags of the newest version of the loop's state."""
    status, told = node.request("GET", "/files/loops/tiny?consistency=stale")
    return list(told["versions"][0]["tags"]) if status == 200 else ["iteration-0"]


def iteration(node: NodeProcess) -> int:
    return int(tags(node)[0].removeprefix("iteration-"))


def test_loop_completes_although_its_node_is_killed(tmp_path: Path) -> None:
    jobs_file, offer = tmp_path / "jobs.yaml", tmp_path / "resources.yaml"
    jobs_file.write_text(yaml.safe_dump({"kinds": {}, "loops": {"tiny": LOOP}}))
    offer.write_text(yaml.safe_dump({"cpus": 4, "memory_mb": 1_000}))
    settings: dict[str, Any] = {"populator": {"interval_seconds": 0.2}}
    flags = ["--jobs-file", str(jobs_file), "--resources", str(offer)]
    with NodeProcess(tmp_path / "n1", flags, settings) as node:
        for reached in range(1, ENOUGH, 2):
            wait_until(lambda reached=reached: iteration(node) >= reached)
            node.kill()
            node.start()
        wait_until(lambda: "done" in tags(node))
        assert tags(node) == [f"iteration-{ENOUGH}", f"numbers-{ENOUGH}", "done"]
        p2pctl("files", "get", "loops/tiny", "copy", via=node, cwd=tmp_path)
        assert (tmp_path / "copy/numbers").read_text().split() == [str(n) for n in range(1, ENOUGH + 1)]
        jobs = queue_of(node).values()
        assert [job["state"] for job in jobs] == ["completed"] * 3 * ENOUGH
        # If the loop was done before the last restart, the populator may not have had its first turn yet.
        wait_until(lambda: p2pctl("jobs", "populator", via=node).out.startswith("healthy: populating"))
        wait_until(lambda: "done after iteration 6" in p2pctl("jobs", "populator", via=node).out)
