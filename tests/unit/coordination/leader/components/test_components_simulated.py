"""Generated jobs with components, among other jobs, while leaders change and machines lose power.

`P2P_COMPONENT_SEEDS=1000` runs more of them.
"""

from __future__ import annotations

import json
import os
import random
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from coordination.errors import Refused
from coordination.jobs.states import FINISHED
from coordination.leader.retrying import attempt_ends
from coordination.queue import commands as c
from tests.unit.coordination.leader.components.components_cluster import Cluster, component
from tests.unit.coordination.leader.test_new_leader import leading

pytestmark = pytest.mark.system

STEP_SECONDS, FAULTY_STEPS, MOST_CALM_STEPS = 4, 50, 600
SEEDS = [
    pytest.param(seed, marks=pytest.mark.campaign("properties") if seed >= 8 else ())
    for seed in range(int(os.environ.get("P2P_COMPONENT_SEEDS", "150")))
]


def generated_job(rng: random.Random, nodes: int) -> list[dict[str, Any]]:
    names = ["first", "second", "third"][: rng.choice([2, 2, 3])]
    servers = dict(zip(names, rng.sample(range(9000, 9005), 3), strict=False))
    order = rng.sample(names, len(names))
    parts = []
    for name in names:
        count = rng.choice([0, 1, 2, 5]) if name != "first" else rng.choice([0, 0, 2, 4])
        keys = {"gpus": rng.choice([0, 1, 1, 1, 2]), "cpus": rng.choice([0.5, 1, 1, 3]), "count": count}
        keys["needs"] = [other for other in order[: order.index(name)] if rng.random() < 0.5]
        keys["ports"] = [servers[name]] if count < 2 and rng.random() < 0.5 else []
        if nodes > 1 and rng.random() < 0.1:
            keys["nodes"] = 2
        parts.append(component(name, reconnects=rng.random() < 0.3, **keys))
    return parts


async def disturb(cluster: Cluster, rng: random.Random, jobs: list[str], others: list[str]) -> None:
    nodes, shared = (
        list(cluster.workers),
        {"priority": rng.choice([50, 50, 50, 90]), "user": rng.choice(["ann", "bob"])},
    )
    running = [
        key[0] for worker in cluster.workers.values() for key, attempt in worker.attempts.items() if attempt.started_ms
    ]
    match rng.choice(
        ["submit"] * 2 + ["other", "leader", "leader", "off", "on", "crash", "cancel", "retry"] + [""] * 6
    ):
        case "submit":
            ids = await cluster.post(*generated_job(rng, len(nodes)), seconds=rng.choice([10, 60]), **shared)
            jobs.append(ids[0])
        case "other":
            body = {"command": ["run"], "requires": {"gpus": rng.choice([1, 1, 2])}, "nodes": rng.choice([1, 1, 2])}
            others += await cluster.post(body, seconds=rng.choice([5, 30]), **shared)
        case "leader":
            await cluster.change_leader()
        case "off":
            cluster.power_off(rng.choice(nodes))
        case "on":
            cluster.workers[rng.choice(nodes)].is_up = True
        case "crash" if running:
            await cluster.exit(rng.choice(running), rng.choice([0, 1, 1, 1]))
        case "cancel" | "retry" as what if jobs:
            with suppress(Refused):
                id, operator = rng.choice(jobs), cluster.dispatcher.operator
                id += rng.choice(["", "", "", ".1"])
                await (operator.cancel([id], "by hand", key="") if what == "cancel" else operator.retry(id, key=""))
            await cluster.change_leader()


def why_pending(cluster: Cluster, id: str) -> str:
    record = cluster.reader.next_member(id) or cluster.reader.job(id)
    return cluster.why(record["id"]) if record and record["state"] == "pending" else ""


def is_settled(cluster: Cluster, id: str) -> bool:
    """Whether a job has finished, or is said never to fit."""
    why = why_pending(cluster, id)
    return cluster.record(id)["state"] in FINISHED or "even when idle" in why or "which an admin must raise" in why


@pytest.mark.parametrize("seed", SEEDS)
async def test_no_component_outlasts_its_job_and_no_jobs_wait_for_each_other(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    rng, jobs, others = random.Random(seed), [], []
    async with leading(Cluster(str(tmp_path / "state.db"))) as cluster:
        monkeypatch.setattr(attempt_ends, "needed_is_down", cluster.needed_is_down)
        for n in range(rng.randint(1, 4)):
            cluster.add_node(f"n{n}", gpus=rng.choice([1, 1, 2, 3]))
        if rng.random() < 0.4:
            quota = c.AccessChange(
                "quota", "ann", json.dumps({"gpus": rng.randint(4, 5), "jobs": rng.randint(3, 6)}), None
            )
            cluster.apply(c.ChangeAccess(cluster.clock.now, (quota,)))
            await cluster.change_leader()
        for _ in range(FAULTY_STEPS):
            await disturb(cluster, rng, jobs, others)
            assert not [copy for id in jobs for copy in cluster.survivors(id)]
            await cluster.step(STEP_SECONDS)
        for worker in cluster.workers.values():
            worker.is_up = True
        for step in range(MOST_CALM_STEPS):
            await cluster.step(STEP_SECONDS)
            assert not [copy for id in jobs for copy in cluster.survivors(id)]
            is_idle = not any(worker.attempts for worker in cluster.workers.values())
            if step > 10 and is_idle and all(is_settled(cluster, id) for id in (*jobs, *others)):
                return
        waiting = [id for id in (*jobs, *others) if not is_settled(cluster, id)]
        held = {
            name: [attempt.job["id"] for attempt in worker.attempts.values()]
            for name, worker in cluster.workers.items()
        }
        pytest.fail(f"{[(id, *cluster.states(id), why_pending(cluster, id)) for id in waiting]} beside {held}")
