"""kill -9 of the node at random times under load: no acknowledged write is lost, and no attempt runs twice.

Clients continuously submit, cancel and release jobs, and retry requests with unknown outcomes. Each job appends to a
ledger when it starts. The node is repeatedly killed 0 to 400 ms after it becomes ready (sometimes earlier) and
restarted. Finally the ledger, the clients' records and the queue must agree.

The quick tier has two kills, and the campaign has twelve. For a long run that prints its statistics::

    P2P_CRASH_ROUNDS=200 python -m pytest -s tests/cluster/nodes/test_crash_campaign.py
"""

from __future__ import annotations

import json
import os
import random
import time
from collections.abc import Callable

import pytest
import yaml

from tests.cluster.crashes import Campaign, check
from tests.support.nodes import NodeProcess, wait_until

ROUNDS = int(os.environ.get("P2P_CRASH_ROUNDS", "12"))
SEED = int(os.environ.get("P2P_CRASH_SEED", "1"))


def unfinished(node: NodeProcess) -> int:
    """Count unfinished jobs in a single request. Separate requests could miss a job that is being retried."""
    jobs = node.request("GET", "/work_queue_status")[1]["by_state"]
    return int(sum(jobs[state] for state in ("waiting", "pending", "claimed", "running")))


@pytest.mark.parametrize(
    "rounds", [pytest.param(2, marks=pytest.mark.quick), pytest.param(ROUNDS, marks=pytest.mark.campaign("crashes"))]
)
def test_kill_9_at_any_moment_loses_nothing_and_runs_nothing_twice(
    start_node: Callable[..., NodeProcess], tmp_path_factory: pytest.TempPathFactory, rounds: int
) -> None:
    folder = tmp_path_factory.mktemp("campaign")
    resources = folder / "resources.yaml"
    resources.write_text(yaml.safe_dump({"cpus": 64, "memory_mb": 64_000, "gpus": []}))
    # The lease outlasts any restart, even on a busy machine.
    queue = {"lease_seconds": 600, "heartbeat_seconds": 1}
    node = start_node("--no-populate", "--resources", str(resources), queue=queue)
    rng = random.Random(SEED)
    campaign = Campaign(node, SEED, folder / "ledger")
    began = time.monotonic()
    campaign.start()
    restarts: list[float] = []
    for _ in range(rounds):
        time.sleep(rng.random() * 0.4)  # randomises the time of the kill
        node.kill()
        at = time.monotonic()
        if rng.random() < 0.15:  # killed again before it was ready
            node.start(wait=False)
            time.sleep(rng.random() * 0.8)
            node.kill()
        node.start()
        restarts.append(time.monotonic() - at)
    campaign.stop()
    wait_until(lambda: not unfinished(node))
    figures = {"kills": rounds, "seed": SEED, **check(campaign)}
    figures |= {"seconds": round(time.monotonic() - began), "slowest restart ms": round(max(restarts) * 1000)}
    print(json.dumps(figures))
    assert not campaign.problems, "\n".join([f"seed {SEED}", *campaign.problems[:20]])
    assert figures["jobs acknowledged"] > rounds
