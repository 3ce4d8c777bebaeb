"""Steps with `cache`: which earlier jobs are reused, and what later steps then refer to."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.errors import InvalidInput, Refused
from coordination.jobs.job import JobSpec
from coordination.jobs.schedules import Schedule
from coordination.leader.files.lost import LOST, Absence
from coordination.queue import commands as c
from coordination.reads.specs import body_of
from tests.unit.coordination.leader.submitting import test_pipelines
from tests.unit.coordination.leader.submitting.test_pipelines import root_of
from tests.unit.coordination.leader.test_new_leader import leading

STEP = {"command": ["run"], "working_dir": "a" * 64, "cache": True, "max_attempts": 1}
GRID = {"command": ["run", "{a}", "{b}"], "grid": {"a": [1, 2], "b": [3]}}
BEST = {"from": {"model": {"job": "#0", "best": "val"}}}


class Leader(test_pipelines.Leader):
    async def send(self, *steps: dict[str, Any], key: str = "", **more: Any) -> dict[str, Any]:
        return await self.dispatcher.submitter.submit(
            [STEP | step for step in steps], batch=True, key=key, digest="", **more
        )

    async def ran(self, *steps: dict[str, Any]) -> list[str]:
        """Submits the steps, and completes those that are new."""
        response = await self.send(*steps)
        for id, created in zip(response["ids"], response["created"], strict=True):
            record = await self.settled(id)
            for job in [f"{id}.{n + 1}" for n in range(record["count"])] if "count" in record else [id]:
                if created:
                    self.complete(job, val=1)
        return response["ids"]

    async def rerun(self, id: str, **changes: Any) -> str:
        """Submits what ``p2pctl rerun`` does."""
        stored = self.reader.stored.find(id)
        stored = stored._replace(job=stored.job._replace(depends_on=tuple(self.record(id)["depends_on"])))
        body = body_of(stored, self.dispatcher.kinds) | {"cache": False, "rerun_of": id} | changes
        response = await self.dispatcher.submitter.submit([body], batch=True, key="", digest="")
        assert response["created"] == [True]
        return (await self.settled(response["ids"][0]))["id"]

    async def half_failed(self, *later: dict[str, Any], **more: Any) -> list[str]:
        """Submits `GRID` and these steps. Its first member completes, and its second fails."""
        ids = (await self.send(GRID, *later, **more))["ids"]
        self.complete(f"{ids[0]}.1", val=2)
        self.complete(f"{ids[0]}.2", ok=False)
        await self.settled(ids[0])
        return ids

    def states(self, array: str) -> list[str]:
        return [self.record(f"{array}.{n + 1}")["state"] for n in range(self.record(array)["made"])]


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[Leader]:
    async with leading(Leader(str(tmp_path / "state.db"))) as made:
        yield made


async def test_only_the_changed_step_and_those_after_it_run(leader: Leader) -> None:
    steps = [{}, GRID | {"from": "#0:data"}, {"from": {"model": {"job": "#1", "best": "val"}}}]
    first = await leader.ran(*steps)
    again = await leader.send(*steps)
    assert (again["ids"], again["cached"], again["created"]) == (first, [True] * 3, [False] * 3)
    assert (again["counts"], again["warnings"]) == ([None, 2, None], [])
    last = await leader.send(*steps[:2], steps[2] | {"command": ["other"]})
    assert last["cached"] == [True, True, False]
    assert (await leader.settled(last["ids"][2]))["from"]["model"]["member"] == f"{first[1]}.1"
    middle = await leader.send(steps[0], steps[1] | {"env": {"A": "1"}}, steps[2])
    assert middle["cached"] == [True, False, False]


async def test_key_has_what_affects_the_outputs_and_nothing_else(leader: Leader) -> None:
    await leader.ran(GRID)
    same = {"name": "x", "priority": 9, "requires": {"gpus": 1}, "timeout_seconds": 5, "at_once": 1, "group": "g"}
    same["git"] = {"commit": "b" * 40}
    assert (await leader.send(GRID | same, env={"TRACEPARENT": "1"}))["cached"] == [True]
    leader.put("data")
    changes = [
        {"working_dir": "b" * 64}, {"setup": "make"}, {"cwd": "sub"}, {"env": {"A": "1"}}, {"params": {"c": 1}},
        {"grid": {"a": [1, 2], "b": [4]}}, {"grid": {"b": [3], "a": [1, 2]}}, {"samples": 2, "seed": 1},
        {"outputs": "out"}, {"stdin": "x"}, {"user": "bob"}, {"inputs": ["data"]},
    ]  # fmt: skip
    assert (await leader.send(*(GRID | change for change in changes)))["created"] == [True] * len(changes)


async def test_new_version_of_an_input_runs_the_step_again(leader: Leader) -> None:
    leader.put("data")
    step = {"inputs": ["data"]}
    assert await leader.ran(step) == await leader.ran(step)
    leader.apply(c.PutFiles(leader.clock.now, "data", root_of("new"), 1, 1, "data", (), 0, 0))
    assert (await leader.send(step))["cached"] == [False]


async def test_unfinished_and_concurrent_and_repeated_steps_are_created_once(leader: Leader) -> None:
    steps = [{}, {}, {"from": "#1:data"}]
    first, other = await asyncio.gather(leader.send(*steps[:2]), leader.send(*steps[:2]))
    assert len({*first["ids"], *other["ids"]}) == 1
    assert (await leader.send(*steps))["cached"] == [True, True, False]
    assert (await leader.send(*steps))["cached"] == [True, True, True]


@pytest.mark.parametrize("step", [{}, GRID], ids=["job", "array"])
@pytest.mark.parametrize("how", ["deleted", "lost", "pruned"])
async def test_job_whose_outputs_are_gone_runs_again(leader: Leader, step: dict[str, Any], how: str) -> None:
    (id,) = await leader.ran(step)
    job = f"{id}.1" if step else id
    if how == "deleted":
        leader.apply(c.DeleteFiles(leader.clock.now, (job,), "rm"))
    elif how == "lost":
        leader.dispatcher.files.note_survey({root_of(job): Absence(LOST)}, set(), {})
    else:
        leader.apply(c.Prune(leader.clock.now, ("completed",), leader.clock.now + 1, -1, 1))
    response = await leader.send(step)
    if step and how != "pruned":
        assert (response["ids"], leader.states(id)) == ([id], ["pending", "completed"])
        leader.complete(job)
        leader.dispatcher.files.note_survey({}, set(), {})
        assert (await leader.send(step))["warnings"] == []
    else:
        assert response["created"] == [True]


async def test_job_that_completed_without_some_of_its_outputs_is_not_reused(leader: Leader) -> None:
    (partial,) = (await leader.send({}))["ids"]
    leader.complete(partial, warning="left out of its outputs: model.pt")
    again = await leader.send({})
    assert again["created"] == [True] and "model.pt" in again["warnings"][0]


async def test_only_the_failed_member_runs_again_with_the_new_limits(leader: Leader) -> None:
    grid, _ = await leader.half_failed(BEST)
    more = {"requires": {"memory_mb": 64}, "timeout_seconds": 5, "grace_seconds": 1, "priority": 9}
    response = await leader.send(GRID | more, BEST)
    assert (response["ids"][0], response["cached"]) == (grid, [True, False])
    assert "only 1 of 2 runs have results; run 2 will be repeated" in response["warnings"][0]
    assert leader.states(grid) == ["completed", "pending"]
    member = leader.record(f"{grid}.2")
    assert {key: member[key] for key in more} == more
    leader.complete(f"{grid}.2", val=1)
    best = await leader.settled(response["ids"][1])
    assert (best["from"]["model"]["member"], best["warnings"]) == (f"{grid}.2", [])
    leader.complete(best["id"])
    again = await leader.send(GRID, BEST)
    assert (again["ids"], again["warnings"]) == (response["ids"], [])


async def test_member_that_keeps_failing_is_left_so_that_the_later_step_is_reused(leader: Leader) -> None:
    grid, _ = await leader.half_failed(BEST)
    ids = (await leader.send(GRID, BEST))["ids"]
    leader.complete(f"{grid}.2", ok=False)
    leader.complete((await leader.settled(ids[1]))["id"])
    response = await leader.send(GRID, BEST)
    assert (response["ids"], leader.states(grid)) == (ids, ["completed", "failed"])
    assert f"p2pctl retry {grid}.2" in response["warnings"][0]
    for steps in ([GRID], [GRID, BEST, {"from": "#0:all"}], [GRID | {"timeout_seconds": 9}, BEST]):
        await leader.send(*steps)
        assert leader.states(grid) == ["completed", "pending"]
        leader.complete(f"{grid}.2", ok=False)


async def test_step_that_was_bound_before_a_member_ran_again_is_not_reused(leader: Leader) -> None:
    grid, best = await leader.half_failed(BEST)
    await leader.dispatcher.operator.retry(f"{grid}.2", key="")
    leader.complete(f"{grid}.2", val=1)
    leader.complete(best)
    assert (await leader.send(GRID, BEST))["cached"] == [True, False]


async def test_cancelled_grid_continues_with_the_members_that_it_never_created(leader: Leader) -> None:
    step = GRID | {"grid": {"a": [1, 2, 3, 4], "b": [3]}, "at_once": 1}
    (grid,) = (await leader.send(step))["ids"]
    leader.complete(f"{grid}.1")
    await leader.dispatcher.operator.cancel([grid], "enough", key="")
    assert "2 that never started" in (await leader.send(step | {"at_once": 2, "priority": 9}))["warnings"][0]
    assert (leader.states(grid), leader.state.array_backlog) == (["completed", "pending", "pending"], 1)
    for n in (2, 3, 4):
        leader.complete(f"{grid}.{n}")
    assert (leader.record(grid)["state"], leader.record(f"{grid}.4")["priority"]) == ("completed", 9)


async def test_repeated_request_and_another_user_retry_no_member(leader: Leader) -> None:
    (grid,) = await leader.half_failed(key="k")
    assert (await leader.send(GRID, key="k"))["ids"] == [grid]
    assert (await leader.send(GRID, user="bob"))["created"] == [True]
    assert leader.states(grid) == ["completed", "failed"]


async def test_grid_that_cannot_be_completed_says_why_all_of_it_runs(leader: Leader) -> None:
    await leader.half_failed()
    response = await leader.send(GRID | {"group": "g"})
    assert response["created"] == [True] and "group" in response["warnings"][0]


async def test_completed_rerun_replaces_the_result_and_later_steps_run_again(leader: Leader) -> None:
    steps = [{"publish": "data"}, {"from": "#0:a", "inputs": ["data"], "publish": "model"}, {"from": "#1:b"}]
    first = await leader.ran(*steps)
    other = await leader.rerun(first[1], requires={"cpus": 2})
    newest = await leader.rerun(other)
    for job in (newest, other):
        leader.complete(job)
    response = await leader.send(*steps)
    assert (response["ids"][:2], response["cached"]) == ([first[0], newest], [True, True, False])
    leader.apply(c.DeleteFiles(leader.clock.now, (newest,), "rm", force=True))
    assert (await leader.send(*steps))["cached"] == [True, False, False]


async def test_changed_or_failed_rerun_replaces_nothing(leader: Leader) -> None:
    job, grid = await leader.ran({}, GRID)
    for change in ({"command": ["other"]}, {"env": {"A": "1"}}, {"user": "bob"}):
        leader.complete(await leader.rerun(job, **change))
    leader.complete(await leader.rerun(job), ok=False)
    again = await leader.rerun(grid)
    leader.complete(f"{again}.1")
    leader.complete(f"{again}.2", ok=False)
    assert (await leader.send({}, GRID))["ids"] == [job, grid]


async def test_grid_with_a_member_that_always_fails_can_be_refreshed(leader: Leader) -> None:
    again = await leader.rerun(*await leader.half_failed())
    leader.complete(f"{again}.1")
    leader.complete(f"{again}.2", ok=False)
    assert (await leader.send(GRID))["ids"] == [again]


async def test_reuse_of_an_unfinished_step_warns_that_its_notifications_stay(leader: Leader) -> None:
    await leader.send(GRID | {"notify": "fail"})
    assert not (await leader.send(GRID | {"notify": "fail"}))["warnings"]
    assert "keeps its own `notify`" in (await leader.send(GRID | {"notify": "end"}))["warnings"][0]


async def test_failed_step_runs_again(leader: Leader) -> None:
    leader.complete((await leader.send({}))["ids"][0], ok=False)
    assert (await leader.send({}))["created"] == [True]


async def test_step_runs_again_after_its_dependency_was_retried(leader: Leader) -> None:
    steps = [{}, {"from": "#0:data"}]
    source, _ = await leader.ran(*steps)
    await leader.dispatcher.operator.retry(source, key="", completed=True)
    leader.complete(source)
    assert (await leader.send(*steps))["cached"] == [True, False]


@pytest.mark.parametrize("is_dropped", [False, True])
async def test_reused_step_adds_no_version_and_its_dependents_get_its_own(leader: Leader, is_dropped: bool) -> None:
    steps = [{"publish": "model"}, {"depends_on": ["#0"], "inputs": ["model"]}]
    train, _ = await leader.ran(*steps)
    leader.put("model")
    if is_dropped:
        leader.apply(c.DropFiles(leader.clock.now, "model", 1))
    before, again = leader.versions("model"), await leader.send(*steps)
    assert (again["cached"], leader.versions("model")) == ([True, True], before)
    assert "adds no version, although its version of model is" in again["warnings"][0]
    if is_dropped:
        with pytest.raises(Refused, match=f"gone or withdrawn; to make a new one: p2pctl rerun {train}"):
            await leader.send(steps[0], steps[1] | {"command": ["other"]})
        return
    _, use = (await leader.send(steps[0], steps[1] | {"command": ["other"]}))["ids"]
    record = await leader.settled(use)
    assert (record["state"], record["inputs"]["model"]["root"]) == ("pending", root_of(train))


async def test_publish_can_be_added_to_a_step_once_it_has_completed(leader: Leader) -> None:
    (train,) = (await leader.send({}))["ids"]
    with pytest.raises(Refused, match=f"queued or running as {train}"):
        await leader.send({"publish": "model"})
    leader.complete(train)
    assert (await leader.send({"publish": "model"}))["cached"] == [True]
    assert leader.versions("model") == [root_of(train)]
    leader.put("model")
    await leader.send({"publish": "model"})
    assert leader.versions("model") == [root_of(train), root_of("old")]


async def test_repeated_request_gets_the_same_ids(leader: Leader) -> None:
    await leader.ran({})
    steps = [{}, {"command": ["new"]}, {"cache": False}, {"depends_on": ["#2"]}]
    first, second = await leader.send(*steps, key="k"), await leader.send(*steps, key="k")
    assert (second["ids"], second["cached"]) == (first["ids"], [True, False, False, False])


async def test_large_batch_reuses_its_steps(leader: Leader) -> None:
    steps = [{"command": ["run", str(n)]} for n in range(520)] + [{"depends_on": [f"#{n}" for n in range(20)]}]
    first = await leader.send(*steps[:10])
    assert (await leader.send(*steps))["ids"][:10] == first["ids"]
    assert (await leader.send(*steps[:20], steps[-1]))["cached"] == [True] * 21


@pytest.mark.parametrize(
    ("step", "words"),
    [
        ({"working_dir": None}, "it has no working_dir"),
        ({"command": ["run", "--data=/mnt/x"]}, "changes to /mnt/x on the nodes"),
        ({"links": {"data": "/mnt/x"}}, "changes to /mnt/x on the nodes"),
    ],
)
async def test_reuse_warns_about_files_outside_the_key(leader: Leader, step: dict[str, Any], words: str) -> None:
    await leader.ran(step)
    assert words in (await leader.send(step))["warnings"][0]


@pytest.mark.parametrize(
    ("step", "words"),
    [
        ({"working_dir": None, "cwd": "/shared"}, "--working-dir"),
        ({"inputs": {"data": "https://example.org/data"}}, "URL"),
        (GRID | {"samples": 1}, "seed"),
        ({"unique_key": "k"}, "unique_key"),
    ],
)
async def test_step_without_a_reliable_key_is_rejected(leader: Leader, step: dict[str, Any], words: str) -> None:
    with pytest.raises(InvalidInput, match=words) as refused:
        await leader.send(step)
    assert refused.value.field == "jobs[0].cache"


def test_schedule_cannot_have_cache() -> None:
    with pytest.raises(ValueError, match="cache cannot be given"):
        Schedule(cron="@daily", job=JobSpec.model_validate(STEP))
