"""Jobs with components beside cordons, hints, preemption, long queues and operators' commands."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from coordination.jobs.features import CURRENT
from coordination.leader.components import admission
from coordination.leader.retrying import attempt_ends
from coordination.queue import commands as c
from coordination.scheduling.fit import GpuOffer, Offer
from tests.unit.coordination.leader.components.components_cluster import Cluster, Worker, component
from tests.unit.coordination.leader.components.test_components import PAIR, TRAINING, started
from tests.unit.coordination.leader.test_new_leader import leading


@pytest.fixture
async def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Cluster]:
    async with leading(Cluster(str(tmp_path / "state.db"))) as cluster:
        monkeypatch.setattr(attempt_ends, "needed_is_down", cluster.needed_is_down)
        yield cluster


async def test_copy_is_replaced_while_the_learner_runs_on_a_cordoned_node(cluster: Cluster) -> None:
    learner, player = await started(cluster, component("learner", gpus=1), component("player"))
    await cluster.dispatcher.maintenance.mark("gpu", cordoned=True, draining=False, reason="")
    await cluster.exit(player, 1)
    await cluster.run_for(30)
    assert cluster.states(learner, player) == ["running", "running"]


async def run_out_of_gpu_memory(cluster: Cluster, id: str) -> None:
    node = cluster.record(id)["worker"]
    del cluster.workers[node].attempts[id, 1]
    done = c.AttemptDone(id, 1, node, False, None, "out of memory", 1, True, 1, "cuda_oom", gpu_memory_mb=16_000)
    await cluster.dispatcher.results.finish((done,))
    await cluster.run_for(30, step=2)


async def test_copy_is_replaced_beside_a_learner_whose_hint_no_gpu_satisfies(cluster: Cluster) -> None:
    learner, player = await started(cluster, component("learner", gpus=1), component("player"))
    await run_out_of_gpu_memory(cluster, learner)
    await cluster.change_leader()
    await cluster.exit(player, 1)
    await cluster.run_for(30, step=2)
    assert cluster.states(learner, player) == ["running", "running"]


async def test_hint_is_ignored_if_the_only_larger_gpu_is_needed_by_another_component(cluster: Cluster) -> None:
    large = GpuOffer(uuid="large", memory_mb=80_000, memory_free_mb=80_000)
    cluster.workers["large"] = Worker(Offer(node="large", cpus=4, gpus=(large,), features=CURRENT))
    cluster.add_node("small", gpus=1)
    ids = await started(cluster, component("learner", gpus=1, requires={"node": "large"}), component("player", gpus=1))
    await run_out_of_gpu_memory(cluster, ids[1])
    assert [(record["state"], record["attempt"]) for record in map(cluster.record, ids)] == [
        ("running", 1),
        ("running", 2),
    ]


async def test_urgent_job_preempts_all_components_of_another_once(cluster: Cluster) -> None:
    cluster.add_node("a", gpus=1)
    cluster.add_node("b", gpus=1)
    ordinary = await started(cluster, *PAIR, priority=10)
    urgent = await cluster.post(*PAIR, priority=100)
    await cluster.run_for(60, step=2)
    assert cluster.states(*urgent) == ["running", "running"]
    assert [cluster.record(id)["attempt"] for id in (ordinary[0], f"{ordinary[1]}.0")] == [1, 1]


async def test_jobs_that_cannot_start_do_not_hide_a_later_one(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(admission, "MOST_QUEUED", 2)
    cluster.add_node("a", gpus=2)
    too_large = [await cluster.post(component("learner", gpus=8), component("player")) for _ in range(5)]
    ids = await cluster.post(*PAIR)
    await cluster.run_for(15)
    assert cluster.states(*ids) == ["running", "running"]
    cluster.add_node("b", gpus=8)
    await cluster.run_for(15)
    assert [cluster.states(ids[0]) for ids in too_large].count(["running"]) == 1


@pytest.mark.parametrize("has_run_before", [False, True])
async def test_clearing_the_queue_cancels_a_job_that_only_holds_a_node(cluster: Cluster, has_run_before: bool) -> None:
    cluster.add_node("a", gpus=2)
    if has_run_before:
        ids = await started(cluster, *PAIR)
        await cluster.dispatcher.operator.cancel(ids[:1], "by hand", key="")
    await started(cluster, TRAINING)
    if has_run_before:
        await cluster.dispatcher.operator.retry(ids[0], key="")
    else:
        ids = await cluster.post(*PAIR)
    await cluster.run_for(5)
    assert cluster.states(*ids) == ["claimed", "pending"]
    await cluster.dispatcher.operator.clear(include_running=False)
    assert cluster.states(*ids) == ["cancelled", "cancelled"]


async def test_job_that_would_outlast_the_node_does_not_keep_it_from_a_shorter_one(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.add_node("a", gpus=2)
    capacity = Worker.capacity
    monkeypatch.setattr(Worker, "capacity", lambda worker: capacity(worker)._replace(leaves_in_ms=3_600_000))
    await cluster.post(*PAIR, timeout_seconds=86_400)
    await started(cluster, *PAIR, timeout_seconds=600)
