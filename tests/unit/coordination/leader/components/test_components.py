"""How the components of a job start, restart and end, on the real queue and leader."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.errors import InvalidInput, Refused
from coordination.leader.retrying import attempt_ends
from coordination.pools import demand
from coordination.pools.backlog import PoolBacklog, free_soon
from coordination.pools.facts import NodeCapacity
from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.scheduling.fit import PlannedNode
from tests.unit.coordination.leader.components.components_cluster import Cluster, component
from tests.unit.coordination.leader.test_new_leader import leading

LEARNER = component("learner", gpus=1, ports=[9999])
PLAYERS = component("players", count=3, needs=["learner"])
PAIR = (component("learner", gpus=1), component("players", gpus=1, count=1))
TRAINING = {"command": ["run"], "requires": {"gpus": 1}}


@pytest.fixture
async def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Cluster]:
    async with leading(Cluster(str(tmp_path / "state.db"))) as cluster:
        monkeypatch.setattr(attempt_ends, "needed_is_down", cluster.needed_is_down)
        yield cluster


async def started(cluster: Cluster, *bodies: dict[str, Any], **keys: Any) -> list[str]:
    if not cluster.workers:
        cluster.add_node("gpu", gpus=1, cpus=1)
        cluster.add_node("cpu")
    ids = await cluster.post(*bodies, **keys)
    await cluster.run_for(8)
    assert cluster.states(*ids) == ["running"] * len(ids)
    return ids


def attempts(cluster: Cluster, learner: str, players: str) -> list[tuple[str, int]]:
    records = map(cluster.record, (learner, *(f"{players}.{n}" for n in range(3))))
    return [(record["state"], record["attempt"]) for record in records]


# -- the end of a job --------------------------------------------------------------------------------------------------


async def test_one_entry_cancels_all_components(cluster: Cluster) -> None:
    learner, players = await started(cluster, LEARNER, component("players", count=30))
    before = cluster.state.applied_index
    cluster.apply(c.Cancel(cluster.clock.now, (learner,), "by hand"))
    assert cluster.state.applied_index == before + 1
    assert cluster.record(players)["counts"]["cancelled"] == 30
    await cluster.change_leader()
    await cluster.run_for(6)
    assert not any(worker.attempts for worker in cluster.workers.values())


async def test_exit_of_the_first_component_ends_the_others_but_not_the_reverse(cluster: Cluster) -> None:
    learner, players, judge = await started(cluster, LEARNER, PLAYERS, component("judge"))
    await cluster.exit(judge, 0)
    assert cluster.states(learner, players, judge) == ["running", "running", "completed"]
    await cluster.exit(learner, 0)
    assert cluster.states(learner, players, judge) == ["completed", "cancelled", "completed"]
    assert cluster.record(f"{players}.1")["reason"] == "its job has completed"


async def test_copy_that_keeps_failing_fails_the_job_which_keeps_its_files(cluster: Cluster) -> None:
    learner, players = await started(cluster, LEARNER, PLAYERS, retry_backoff_seconds=0)
    for _ in range(3):
        assert cluster.states(learner) == ["running"]
        await cluster.run_for(3)
        await cluster.exit(f"{players}.1", 7)
    job = cluster.record(learner)
    assert (job["state"], job["exit_code"], job["reason"]) == ("failed", 7, "component_failed")
    assert job["error"] == "component players.1 failed: exit code 7: boom"
    assert cluster.notices("gpu") == [(learner, 1, "cancelled")]
    outputs = Outputs("a" * 64, 1, 1).packed()
    done = c.AttemptDone(learner, 1, "gpu", False, None, "stopped", -15, True, 1, "exit", outputs=outputs)
    await cluster.dispatcher.results.finish((done,))
    assert [output["root"] for output in cluster.record(learner)["outputs"]] == ["a" * 64]


@pytest.mark.parametrize("waiter", [0, 1])
@pytest.mark.parametrize("is_broken_already", [False, True])
async def test_broken_dependency_of_any_component_ends_the_job_until_that_is_retried(
    cluster: Cluster, waiter: int, is_broken_already: bool
) -> None:
    cluster.add_node("gpu", gpus=1, cpus=8)
    (data,) = await cluster.post({"command": ["run"]}, seconds=20)
    if is_broken_already:
        await cluster.dispatcher.operator.cancel([data], "by hand", key="")
    ids = await cluster.post(
        *({**spec, "depends_on": [data] * (n == waiter)} for n, spec in enumerate((LEARNER, PLAYERS)))
    )
    if not is_broken_already:
        await cluster.run_for(5)
        assert cluster.record(ids[0])["attempt"] == 0
        await cluster.dispatcher.operator.cancel([data], "by hand", key="")
    assert cluster.states(*ids) == ["cancelled", "cancelled"]
    with pytest.raises(Refused, match="retry that first"):
        await cluster.dispatcher.operator.retry(ids[0], key="")
    assert await cluster.dispatcher.operator.retry(data, key="") == [ids[0]]
    await cluster.run_for(15)
    assert cluster.record(ids[0])["attempt"] == 0
    await cluster.run_for(25)
    assert attempts(cluster, *ids) == [("running", 1)] * 4


async def test_retry_of_the_job_retries_all_components(cluster: Cluster) -> None:
    learner, players = await started(cluster, LEARNER, PLAYERS)
    await cluster.exit(f"{players}.0", 0)
    await cluster.dispatcher.operator.cancel([learner], "by hand", key="")
    with pytest.raises(Refused, match=f"it is a component of job {learner}"):
        await cluster.dispatcher.operator.retry(f"{players}.1", key="")
    await cluster.dispatcher.operator.retry(learner, key="")
    await cluster.run_for(12)
    assert attempts(cluster, learner, players) == [("running", 2)] * 4


# -- restarts ----------------------------------------------------------------------------------------------------------


async def test_lost_copies_are_replaced_alone_however_often(cluster: Cluster) -> None:
    learner, players = await started(cluster, LEARNER, PLAYERS)
    for _ in range(5):
        cluster.power_off("cpu")
        await cluster.run_for(35, step=5)
        cluster.workers["cpu"].is_up = True
        await cluster.run_for(4)
    assert attempts(cluster, learner, players) == [("running", 1), *[("running", 6)] * 3]


@pytest.mark.parametrize(("reconnects", "of_copies"), [(False, 2), (True, 1)])
async def test_copies_restart_with_what_they_need_even_under_a_new_leader(
    cluster: Cluster, reconnects: bool, of_copies: int
) -> None:
    learner, players = await started(
        cluster, LEARNER, component("p", count=3, needs=["learner"], reconnects=reconnects)
    )
    await cluster.exit(f"{players}.0", 0)  # as a client does whose server has closed the connection
    await cluster.exit(learner, 1)
    await cluster.change_leader()
    await cluster.run_for(25)
    first = ("completed", 1) if reconnects else ("running", 2)
    assert attempts(cluster, learner, players) == [("running", 2), first, *[("running", of_copies)] * 2]
    assert cluster.record(f"{players}.1")["failed_attempts"] == 0


async def test_restarts_pass_down_a_chain_of_needs(cluster: Cluster) -> None:
    chain = component("app", needs=["proxy"]), component("proxy", needs=["db"]), component("db"), component("other")
    ids = await started(cluster, *chain, retry_backoff_seconds=0)
    await cluster.exit(ids[2], 1)
    await cluster.run_for(20)
    assert cluster.states(*ids) == ["running"] * 4
    assert [cluster.record(id)["attempt"] for id in ids] == [2, 2, 2, 1]


async def test_restart_of_a_needed_component_keeps_the_result_of_one_that_has_exited(cluster: Cluster) -> None:
    app, db = await started(cluster, component("app", needs=["db"], gpus=1), component("db"))
    cluster.workers["gpu"].storing = (app,)
    await cluster.run_for(1)
    await cluster.exit(db, 1)
    await cluster.run_for(5)
    await cluster.exit(app, 0)
    assert (cluster.record(app)["state"], cluster.record(app)["attempt"]) == ("completed", 1)


async def test_failures_while_a_needed_component_is_down_do_not_count(cluster: Cluster) -> None:
    learner, players = await started(cluster, LEARNER, {**PLAYERS, "max_attempts": 1, "no_retry_exit_codes": [1]})
    cluster.power_off("gpu")
    await cluster.exit(f"{players}.0", 1)
    copy = cluster.record(f"{players}.0")
    assert (copy["state"], copy["reason"], copy["failed_attempts"]) == ("pending", "retry: need_down", 0)
    assert cluster.states(learner) == ["running"]


async def test_copy_whose_port_is_taken_moves_without_counting(cluster: Cluster) -> None:
    cluster.add_node("a")
    cluster.add_node("b")
    (server,) = await started(cluster, component("server", ports=[9999], max_attempts=1))
    before = cluster.record(server)["worker"]
    await cluster.exit(server, 1, "port_taken")
    await cluster.run_for(15)
    assert cluster.states(server) == ["running"]
    assert cluster.record(server)["worker"] != before


# -- placement ---------------------------------------------------------------------------------------------------------


async def test_job_starts_with_one_copy_of_each_and_further_copies_join(cluster: Cluster) -> None:
    cluster.add_node("a", gpus=1)
    learner, players = await cluster.post(component("learner", gpus=1), component("players", gpus=1, count=3))
    await cluster.run_for(5)
    assert cluster.states(learner, players) == ["pending", "pending"]
    assert "each fits alone, but they do not fit together, even when idle" in cluster.why(learner)
    for name, running in (("b", 1), ("c", 2)):
        cluster.add_node(name, gpus=1)
        await cluster.run_for(6)
        assert (cluster.states(learner), cluster.record(players)["counts"]["running"]) == (["running"], running)


async def test_reason_names_the_component_that_fits_nowhere_and_nothing_is_held(cluster: Cluster) -> None:
    cluster.add_node("a", gpus=1)
    learner, _ = await cluster.post(component("learner", gpus=1), component("players", gpus=4, count=3))
    await cluster.run_for(5)
    assert "one copy of each component fits; players: fits on no node, even when idle: needs 4" in cluster.why(learner)
    assert not cluster.workers["a"].attempts


async def test_players_hold_nothing_while_the_learner_waits_for_a_gpu(cluster: Cluster) -> None:
    await started(cluster, TRAINING, seconds=30)
    ids = await cluster.post(LEARNER, PLAYERS)
    await cluster.run_for(10)
    assert not cluster.workers["cpu"].attempts
    await cluster.run_for(25)
    assert attempts(cluster, *ids) == [("running", 1)] * 4


async def test_easy_component_leaves_the_only_node_that_suits_the_other(cluster: Cluster) -> None:
    cluster.add_node("big", gpus=1, cpus=8)
    cluster.add_node("small", gpus=1, cpus=1)
    for node in ("big", "small"):
        ids = await started(cluster, component("any", gpus=1), component("picky", gpus=1, requires={"node": node}))
        assert [cluster.record(id)["attempt"] for id in ids] == [1, 1]
        await cluster.exit(ids[0], 0)
        await cluster.run_for(5)


async def test_two_jobs_do_not_split_the_free_gpus(cluster: Cluster) -> None:
    cluster.add_node("a", gpus=2)
    cluster.add_node("b", gpus=2)
    await started(cluster, {"command": ["run"], "requires": {"gpus": 2}})
    first, second = await cluster.post(*PAIR), await cluster.post(*PAIR)
    await cluster.run_for(8)
    assert cluster.states(*first, *second) == ["running", "running", "pending", "pending"]


async def test_job_is_not_starved_by_a_backlog_of_small_jobs(cluster: Cluster) -> None:
    cluster.add_node("a", gpus=2)
    await started(cluster, TRAINING, seconds=20)
    await started(cluster, TRAINING, seconds=30)
    ids = await cluster.post(*PAIR)
    await cluster.post({**TRAINING, "array": "1-100"}, seconds=10)
    await cluster.run_for(40)
    assert cluster.states(*ids) == ["running", "running"]


async def test_job_that_holds_a_gpu_overtakes_the_reservation_of_a_gang_that_waits_for_it(cluster: Cluster) -> None:
    for name in "ab":
        cluster.add_node(name, gpus=1)
    (other,) = await started(cluster, TRAINING)
    ids = await cluster.post(*PAIR, seconds=10)
    await cluster.run_for(5)
    (gang,) = await cluster.post({**TRAINING, "nodes": 2, "requires": {"gpus": 1, "routes": "ignore"}}, priority=60)
    await cluster.post(TRAINING, priority=40)
    await cluster.exit(other, 0)
    await cluster.run_for(40)
    assert cluster.states(ids[0], gang) == ["completed", "running"]


async def test_later_job_makes_way_when_each_has_lost_what_the_other_holds(cluster: Cluster) -> None:
    for name in ("a", "b"):
        cluster.add_node(name, gpus=1)
    cluster.add_node("spot", gpus=2)
    parts = component("learner", gpus=1, requires={"not_nodes": ["spot"]}), component("players", gpus=1)
    cluster.workers["b"].is_up = False
    first = await started(cluster, *parts)
    cluster.workers["b"].is_up = True
    second = await started(cluster, *parts)
    assert [cluster.record(ids[1])["worker"] for ids in (first, second)] == ["spot", "spot"]
    cluster.power_off("spot")
    await cluster.run_for(60)
    assert cluster.states(*first, *second) == ["running", "running", "pending", "pending"]
    assert cluster.record(first[0])["attempt"] == 1
    assert "it was stopped, so that all components of job 1 fit" in cluster.record(second[0])["reason"]


@pytest.mark.parametrize("may_get_another_gpu", [False, True])
async def test_one_surplus_copy_makes_way_for_its_lost_learner(cluster: Cluster, may_get_another_gpu: bool) -> None:
    if may_get_another_gpu:
        cluster.add_node("busy", gpus=1, cpus=1)
        await started(cluster, TRAINING)
    cluster.add_node("spot", gpus=1)
    learner, players = await cluster.post(component("learner", gpus=1), component("players", count=3, cpus=2))
    cluster.add_node("cpu", cpus=2)
    await cluster.run_for(6)
    cluster.add_node("spare", gpus=1)
    await cluster.run_for(3)
    cluster.power_off("spot")
    await cluster.run_for(90)
    assert (cluster.record(learner)["state"], cluster.record(learner)["worker"]) == ("running", "spare")
    assert cluster.record(players)["counts"]["running"] == 2


async def test_two_jobs_do_not_split_a_quota(cluster: Cluster) -> None:
    cluster.add_node("a", gpus=4)
    cluster.dispatcher.placement.set_quotas(99, {"ann": {"gpus": 2}})
    first, second = await cluster.post(*PAIR, user="ann"), await cluster.post(*PAIR, user="ann")
    await cluster.run_for(8)
    assert cluster.states(*first, *second) == ["running", "running", "pending", "pending"]
    assert "waits for quota" in cluster.why(second[0])


async def test_jobs_with_the_same_port_share_no_node_but_components_of_one_do(cluster: Cluster) -> None:
    cluster.add_node("a", gpus=2, cpus=16)
    await started(cluster, LEARNER, PLAYERS)
    learner, _ = await cluster.post(LEARNER, PLAYERS)
    await cluster.run_for(5)
    assert "needs port 9999; another job with components uses it on a" in cluster.why(learner)
    cluster.add_node("b", gpus=1)
    await cluster.run_for(6)
    assert len(cluster.workers["a"].attempts) == len(cluster.workers["b"].attempts) == 4


async def test_urgent_copies_do_not_preempt_their_own_learner(cluster: Cluster) -> None:
    cluster.add_node("a", gpus=2)
    learner, _ = await started(cluster, component("learner", gpus=1), component("p", gpus=1, count=3, priority=100))
    await cluster.run_for(30)
    assert (cluster.record(learner)["state"], cluster.record(learner)["attempt"]) == ("running", 1)


@pytest.mark.parametrize(("own", "allowed", "rented"), [(0, 1, 0), (0, 5, 2), (1, 1, 1)])
async def test_pool_rents_machines_for_all_components_or_none(
    cluster: Cluster, own: int, allowed: int, rented: int
) -> None:
    cluster.add_node("a", gpus=own)
    await cluster.post(*PAIR)
    await cluster.run_for(3)
    planner, now = cluster.dispatcher.rounds.planner, cluster.clock.mono
    cluster.add_node("template", gpus=1)
    template = NodeCapacity(PlannedNode.of(cluster.workers["template"].total), 8)
    backlog = PoolBacklog().look(planner, [template], now, 0)
    found = demand.plan(backlog, {"a": free_soon(planner, "a", now, 0)}, [demand.Supply("pool", template, allowed)])
    assert found.new["pool"] == rented


# -- submission --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("bodies", "field", "message"),
    [
        ((component("a", needs=["b"]), component("b", needs=["a"])), "component.needs", "form a cycle"),
        ((LEARNER, component("b", needs=["lerner"])), "jobs[1].component.needs", "did you mean 'learner'"),
        ((LEARNER, component("b", follow={"m": "b"})), "jobs[1].component.follow", "cannot name itself"),
        ((LEARNER, LEARNER), "jobs[1].component.name", "two components named"),
        ((component("a", ports=[9998], count=2), LEARNER), "jobs[0].component.ports", "one copy"),
        ((LEARNER, component("b", ports=[9999])), "jobs[1].component.ports", "also a port of learner"),
        ((LEARNER, component("b", ports=[9998], count=2)), "jobs[1].component.ports", "one copy"),
        ((LEARNER, component("b", count=1_000)), "jobs[1].array", "at most 1,000 copies"),
        ((LEARNER, component("b", depends_on=["#0"])), "jobs[1].depends_on", "components run together"),
        ((LEARNER, component("b", user="bob")), "jobs[1].user", "same owner"),
        ((LEARNER, component("b", cache=True)), "jobs[1].cache", "not possible for a component"),
        ((LEARNER, component("b", follow={"../m": "learner"})), "jobs[1].component.follow", "not a path inside"),
        ((component("a", follow={"x/y": "b"}), component("b", follow={"x": "a"})), "component.follow", "overlaps"),
    ],
)
async def test_wrong_batch_is_rejected_whole(cluster: Cluster, bodies: Any, field: str, message: str) -> None:
    with pytest.raises(InvalidInput, match=message) as caught:
        await cluster.post(*bodies)
    assert field in caught.value.field
    assert not cluster.state.unfinished_total


async def test_followed_folder_becomes_an_output(cluster: Cluster) -> None:
    learner, _ = await cluster.post({**LEARNER, "outputs": ["logs"]}, component("p", follow={"./models/": "learner"}))
    assert cluster.record(learner)["output_paths"] == ["logs", "models"]
