"""A job whose first component has several copies, on the real queue and leader."""

from __future__ import annotations

import pytest

from coordination.errors import Refused
from coordination.leader.retrying import attempt_ends
from coordination.queue import commands as c
from coordination.queue import origins
from coordination.reads import notifications
from tests.unit.coordination.leader.components import test_following as following
from tests.unit.coordination.leader.components.components_cluster import Cluster, component
from tests.unit.coordination.leader.components.test_components import started
from tests.unit.coordination.leader.test_new_leader import leading

CLIENTS = component("clients", count=3, needs=["server"])
SERVER = component("server", gpus=1, ports=[9999])


@pytest.fixture
async def cluster(tmp_path, monkeypatch):
    async with leading(Cluster(str(tmp_path / "state.db"))) as made:
        monkeypatch.setattr(attempt_ends, "needed_is_down", made.needed_is_down)
        yield made


def attempts(cluster, job, server):
    records = map(cluster.record, (f"{job}.0", f"{job}.1", f"{job}.2", server))
    return [f"{record['state']} {record['attempt']}" for record in records]


def messages(cluster, job):
    return [notifications.summary(sent) for sent in cluster.reader.notifications.of_job(job, 10)]


@pytest.mark.parametrize(("code", "state", "of_next_step"), [(0, "completed", "pending"), (1, "failed", "cancelled")])
async def test_job_ends_with_its_last_copy(cluster, code, state, of_next_step):
    job, server = await started(cluster, CLIENTS | {"notify": ["end"]}, SERVER, max_attempts=1)
    (next_step,) = await cluster.post({"command": ["run"], "depends_on": [job]})
    await cluster.exit(f"{job}.0", code)
    await cluster.exit(f"{job}.1", 0)
    assert cluster.states(job, server, next_step) == ["running", "running", "waiting"]
    await cluster.exit(f"{job}.2", 0)
    assert cluster.states(job, server, next_step) == [state, "cancelled", of_next_step]
    assert len(messages(cluster, job)) == 1


async def test_copies_take_turns_beside_one_attempt_of_the_server(cluster):
    cluster.add_node("gpu", gpus=1, cpus=2)
    job, server = await cluster.post(CLIENTS, SERVER, seconds=5)
    await cluster.run_for(15)
    assert await cluster.dispatcher.operator.purge(("completed",), older_than_ms=0) == 1
    await cluster.run_for(25)
    assert (cluster.states(job, server), cluster.record(server)["attempt"]) == (["completed", "cancelled"], 1)


@pytest.mark.parametrize("indexes", ["0-2", "0-2%1"])
async def test_failed_server_fails_the_unfinished_copies_and_a_retry_keeps_the_completed(cluster, indexes):
    job, server = await started(cluster, CLIENTS | {"array": indexes, "notify": ["fail"]}, SERVER, max_attempts=1)
    await cluster.exit(f"{job}.0", 0)
    await cluster.exit(server, 7)
    assert cluster.states(job, f"{job}.0") == ["failed", "completed"]
    assert cluster.record(f"{job}.1")["error"] == "component server failed: exit code 7: boom"
    assert messages(cluster, job)[0].endswith("(its component server failed)")
    await cluster.dispatcher.operator.retry(job, key="")
    for index in (1, 2):
        await cluster.run_for(12)
        await cluster.exit(f"{job}.{index}", 0)
    assert (cluster.record(job)["state"], cluster.record(job)["reason"]) == ("completed", None)
    assert cluster.record(f"{job}.0")["attempt"] == 1


async def test_failed_server_fails_a_retried_copy_that_waits_for_its_turn(cluster):
    job, server = await started(cluster, CLIENTS | {"array": "0-2%1"}, SERVER, max_attempts=1)
    await cluster.exit(f"{job}.0", 1)
    await cluster.dispatcher.operator.retry(f"{job}.0", key="")
    await cluster.exit(server, 7)
    await cluster.dispatcher.operator.retry(job, key="")
    await cluster.run_for(12)
    assert cluster.states(f"{job}.0", f"{job}.1") == ["running", "waiting"]


async def test_cancel_and_retry_apply_to_all_components(cluster):
    job, server = await started(cluster, CLIENTS, SERVER)
    await cluster.dispatcher.operator.cancel([job], "by hand", key="")
    assert attempts(cluster, job, server) == ["cancelled 1"] * 4
    for _ in range(2):
        await cluster.dispatcher.operator.retry(job, key="same")
    await cluster.run_for(12)
    assert attempts(cluster, job, server) == ["running 2"] * 4


async def test_completed_job_runs_again_only_on_request(cluster):
    job, server = await started(cluster, CLIENTS, SERVER, seconds=10)
    await cluster.run_for(15)
    with pytest.raises(Refused, match="is completed; only failed or cancelled"):
        await cluster.dispatcher.operator.retry(job, key="")
    await cluster.dispatcher.operator.retry(job, key="", completed=True)
    assert attempts(cluster, job, server) == ["pending 1"] * 4


async def test_retry_of_a_copy_restarts_the_server_only_if_the_job_has_ended(cluster):
    job, server = await started(cluster, CLIENTS, SERVER, max_attempts=1)
    await cluster.exit(f"{job}.0", 1)
    await cluster.dispatcher.operator.retry(f"{job}.0", key="")
    await cluster.run_for(4)
    assert attempts(cluster, job, server) == ["running 2", "running 1", "running 1", "running 1"]
    for index, code in enumerate((0, 1, 1)):
        await cluster.exit(f"{job}.{index}", code)
    cluster.apply(c.RetryMany(cluster.clock.now, (f"{job}.1", f"{job}.2")))
    await cluster.run_for(12)
    assert attempts(cluster, job, server) == ["completed 2", "running 2", "running 2", "running 2"]


@pytest.mark.parametrize(("purged", "name"), [("cancelled", "server"), ("failed", "clients")])
async def test_retry_is_rejected_once_a_copy_that_it_needs_is_deleted(cluster, purged, name):
    job, _ = await started(cluster, CLIENTS, SERVER, max_attempts=1)
    for index in range(3):
        await cluster.exit(f"{job}.{index}", index)
    await cluster.run_for(5)
    await cluster.dispatcher.operator.purge((purged,), older_than_ms=0)
    with pytest.raises(Refused, match=f"its component {name} was deleted"):
        await cluster.dispatcher.operator.retry(job, key="")


async def test_restart_of_the_server_keeps_the_results_of_copies(cluster):
    job, server = await started(cluster, CLIENTS, SERVER, retry_backoff_seconds=0)
    await cluster.exit(f"{job}.0", 0)
    cluster.workers["cpu"].storing = (f"{job}.1",)
    await cluster.run_for(1)
    await cluster.exit(server, 1)
    await cluster.run_for(15)
    assert attempts(cluster, job, server) == ["completed 1", "running 1", "running 2", "running 2"]


async def test_cancelled_server_ends_the_job_only_before_a_copy_has_started(cluster):
    job, server = await started(cluster, CLIENTS, SERVER)
    operator = cluster.dispatcher.operator
    await cluster.exit(f"{job}.0", 0)
    await operator.cancel([server], "by hand", key="")
    assert cluster.states(job) == ["running"]
    await operator.cancel([job], "by hand", key="")
    await operator.retry(job, key="")
    await operator.cancel([server], "by hand", key="")
    assert cluster.states(job) == ["cancelled"]


@pytest.mark.parametrize("waiter", [0, 1])
async def test_broken_dependency_ends_the_job_until_that_is_retried(cluster, waiter):
    cluster.add_node("gpu", gpus=1, cpus=8)
    (data,) = await cluster.post({"command": ["run"]}, seconds=10)
    bodies = [CLIENTS, SERVER]
    bodies[waiter] = bodies[waiter] | {"depends_on": [data]}
    job, server = await cluster.post(*bodies)
    await cluster.dispatcher.operator.cancel([data], "by hand", key="")
    assert cluster.states(job, server) == ["cancelled", "cancelled"]
    with pytest.raises(Refused, match="retry that first"):
        await cluster.dispatcher.operator.retry(job, key="")
    assert await cluster.dispatcher.operator.retry(data, key="") == [job]
    await cluster.run_for(8)
    assert cluster.record(server)["attempt"] == 0
    await cluster.run_for(15)
    assert attempts(cluster, job, server) == ["running 1"] * 4


async def test_copies_follow_and_are_followed(cluster):
    job, learner = await following.started(cluster, following.PLAYERS, following.LEARNER)
    following.save(cluster, learner, "models", 7)
    for index in (0, 1):
        following.save(cluster, f"{job}.{index}", "games", index)
    assert await following.told(cluster, f"{job}.1", "models") == [7]
    assert await following.told(cluster, learner, "games") == [0, 1]


async def test_copy_on_an_untrusted_node_confines_the_whole_job(cluster):
    await following.put(cluster, "confinement", "members", enabled=True, untrusted_code=True)
    await following.put(cluster, "untrusted_node", "rented", digest="0")
    job, learner = await following.started(cluster, following.CLIENTS, following.LEARNER, nodes=["own"])
    following.save(cluster, f"{job}.0", "games", 1)
    cluster.add_node("rented")
    while not cluster.workers["rented"].attempts:
        await cluster.step(1)
    assert await following.told(cluster, learner, "games") == []
    assert not await cluster.dispatcher.readiness.may_connect("rented", learner, 9_999)
    await cluster.run_for(20)
    own = [attempt.job for attempt in cluster.workers["own"].attempts.values()]
    assert [(claim["attempt"], claim["confined"]) for claim in own] == [(2, True)] * 2
    assert await following.told(cluster, learner, "games") == [1]
    await cluster.exit(f"{job}.0", 0)
    assert origins.left_untrusted_files(cluster.reader._execute, f"{job}.0")
