"""Jobs that receive the outputs of other jobs (`from`), publish theirs, or use a name that a dependency publishes."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

from config.settings import QueueSettings
from coordination.access.callers import CALLER, Caller, Role
from coordination.causes import STOPPED_EARLY
from coordination.errors import InvalidInput, Refused
from coordination.job_warnings import OUTPUT_ABSENT, SOME_OUTPUTS_DROPPED
from coordination.leader.auto_submit.schedules import Scheduler
from coordination.leader.files.holders import FilesReport
from coordination.leader.space.file_expiry import FileExpiry
from coordination.queue import commands as c
from coordination.queue import dependencies
from coordination.queue.state_machine import QueueState
from coordination.queue.tables.files import Outputs
from coordination.space.amounts import Space, store_space
from tests.unit.coordination.drive import dump
from tests.unit.coordination.leader.harness import LeaderWithWorkers
from tests.unit.coordination.leader.test_new_leader import leading

BEST = {"from": {"model": {"job": "#0", "best": "val"}}}


def root_of(job: str) -> str:
    return sha256(job.encode()).hexdigest()


@contextmanager
def acting_as(name: str, role: Role = Role.MEMBER) -> Iterator[None]:
    token = CALLER.set(Caller(name, role, "token"))
    yield
    CALLER.reset(token)


class Leader(LeaderWithWorkers):
    async def post(self, *jobs: dict[str, Any]) -> list[str]:
        bodies = [{"command": ["true"], "max_attempts": 1, **job} for job in jobs]
        return list((await self.dispatcher.submitter.submit(bodies, batch=True, key="", digest=""))["ids"])

    def record(self, job: str) -> dict[str, Any]:
        record = self.reader.job(job) or self.reader.array(job)
        assert record is not None
        return record

    async def settled(self, job: str) -> dict[str, Any]:
        await self.dispatcher.waiting.wake_due()
        return self.record(job)

    def complete(
        self, job: str, *, ok: bool = True, files: int = 1, warning: str | None = None, **result: float
    ) -> c.Finish:
        """Runs the job, whose outputs have the root `root_of(job)`."""
        self.clock.advance(1)
        ((claimed),) = self.apply(c.Claim(self.clock.now, "w", (c.Pick(self.record(job)["number"], None),)))
        error, outputs = warning if ok else "boom", Outputs(root_of(job), 5, files).packed() if files else None
        done = c.AttemptDone(
            job, claimed.attempt, "w", ok, json.dumps(result).encode(), error, int(not ok), True, 1, "exit"
        )
        finish = c.Finish(self.clock.now, (done._replace(outputs=outputs),))
        assert self.apply(finish) == [None]
        return finish

    def put(self, name: str, user: str = "") -> None:
        self.apply(c.PutFiles(self.clock.now, name, root_of("old"), 1, 1, "model", (), 3, 0, user))

    def versions(self, name: str) -> list[str]:
        return [version.root for version in reversed(self.reader.files.versions(name))]


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[Leader]:
    async with leading(Leader(str(tmp_path / "state.db"))) as made:
        yield made


async def test_job_waits_for_its_source_and_is_bound_to_its_outputs(leader: Leader) -> None:
    source, job = await leader.post({}, {"from": "#0:data"})
    record = await leader.settled(job)
    assert (record["state"], record["depends_on"], record["unfinished_dependencies"]) == ("waiting", [source], 1)
    leader.complete(source)
    record = await leader.settled(job)
    assert record["state"] == "pending"
    assert record["from"] == {"data": {"job": source, "trees": {"": {"0": root_of(source)}}}}
    assert not dump(leader.state)["deps"]


async def test_retry_gets_the_same_files_although_the_source_has_been_deleted(leader: Leader) -> None:
    source, job = await leader.post({}, {"from": "#0:data"})
    leader.complete(source)
    first = await leader.settled(job)
    leader.complete(job, ok=False)
    assert await leader.dispatcher.operator.purge(("completed",), older_than_ms=0) == 1
    await leader.dispatcher.operator.retry(job, key="")
    assert (leader.record(job)["state"], leader.record(job)["from"]) == ("pending", first["from"])
    assert leader.reader.files.needed([root_of(source)])


async def test_every_member_of_a_grid_gets_a_folder_for_each_member_of_the_source(leader: Leader) -> None:
    grid = {"command": ["echo", "{lr}"], "grid": {"lr": ["1", "2"]}}
    source, job = await leader.post({"array": "3,7"}, {**grid, "from": "#0:parts"})
    leader.complete(f"{source}.3")
    assert (await leader.settled(job))["made"] == 0
    leader.complete(f"{source}.7")
    member = await leader.settled(f"{job}.2")
    assert member["command"] == ["echo", "2"]
    assert member["from"]["parts"]["trees"] == {n: {"0": root_of(f"{source}.{n}")} for n in "37"}


@pytest.mark.parametrize(("best", "index", "score"), [("val", 2, 0.2), ("val:max", 1, 0.9)])
async def test_best_member_is_chosen_among_those_that_completed(
    leader: Leader, best: str, index: int, score: float
) -> None:
    grid = {"command": ["echo", "{lr}"], "grid": {"lr": list("12345")}}
    source, job = await leader.post(grid, {"from": {"model": {"job": "#0", "best": best}}})
    for n, val in ((1, 0.9), (2, 0.2), (3, 0.2)):
        leader.complete(f"{source}.{n}", val=val)
    leader.complete(f"{source}.4", ok=False, val=0.1)
    leader.complete(f"{source}.5")
    record = await leader.settled(job)
    got = record["from"]["model"]
    assert (got["member"], got["params"], got["score"]) == (f"{source}.{index}", {"lr": str(index)}, score)
    assert got["trees"] == {"": {"0": root_of(f"{source}.{index}")}}
    assert record["warnings"][0].startswith(
        "its inputs: 'model' is the best of only 3 of 5 runs, because 1 did not complete and 1 had no value of val"
    )


async def test_failed_member_cancels_a_job_that_takes_all_unless_it_accepts_any_end(leader: Leader) -> None:
    source, strict, lenient = await leader.post(
        {"array": 2}, {"from": "#0:a"}, {"from": "#0:a", "depends_on": "#0:ended"}
    )
    leader.complete(f"{source}.1", ok=False)
    leader.complete(f"{source}.2")
    assert (await leader.settled(strict))["reason"] == f"dependency {source} failed"
    assert list(leader.record(lenient)["from"]["a"]["trees"]) == ["2"]
    assert "only the 1 of 2 runs" in leader.record(lenient)["warnings"][0]


async def test_members_that_were_stopped_early_without_files_are_left_out(leader: Leader) -> None:
    source, job = await leader.post({"array": 3, "stop_early": "val"}, {"from": "#0:runs"})
    leader.complete(f"{source}.1")
    for member, outputs in ((f"{source}.2", None), (f"{source}.3", Outputs(root_of("saved"), 5, 1).packed())):
        leader.apply(c.Claim(leader.clock.now, "w", (c.Pick(leader.record(member)["number"], None),)))
        leader.apply(c.ReachRungs(leader.clock.now, (c.Rung(1, None),), member, 1, "val", False, 3))
        done = c.AttemptDone(member, 1, "w", True, None, None, 143, True, 1, STOPPED_EARLY, outputs=outputs)
        leader.apply(c.Finish(leader.clock.now, (done,)))
    record = await leader.settled(job)
    assert list(record["from"]["runs"]["trees"]) == ["1", "3"]
    assert "has no folder for run 2, which was stopped early" in record["warnings"][0]


async def test_cancelled_array_cancels_a_job_that_waits_for_its_best_until_that_is_retried(leader: Leader) -> None:
    source, job = await leader.post({"array": 2}, BEST)
    leader.complete(f"{source}.1", val=1)
    await leader.dispatcher.operator.cancel([source], "enough", key="")
    assert (await leader.settled(job))["reason"] == f"dependency {source} cancelled"
    await leader.dispatcher.operator.retry(job, key="")
    assert (await leader.settled(job))["from"]["model"]["member"] == f"{source}.1"


async def test_job_fails_if_no_member_has_the_metric(leader: Leader) -> None:
    source, job, after = await leader.post({"array": 1}, BEST, {"depends_on": "#1"})
    leader.complete(f"{source}.1", val_loss=1)
    record = await leader.settled(job)
    assert (record["state"], record["reason"], leader.record(after)["state"]) == (
        "failed",
        "no_source_files",
        "cancelled",
    )
    assert record["error"].endswith("has a value of 'val'; they have val_loss")


async def test_source_without_outputs_fails_a_job_and_cancels_an_array(leader: Leader) -> None:
    source, job, array = await leader.post({}, {"from": "#0:data"}, {"from": "#0:data", "array": 2})
    leader.complete(source, files=0)
    assert f"there are no files for 'data': {source} left no outputs" in (await leader.settled(job))["error"]
    assert (leader.record(array)["state"], leader.record(array)["reason"]) == ("cancelled", leader.record(job)["error"])
    await leader.dispatcher.operator.retry(source, key="", completed=True)
    await leader.dispatcher.operator.retry(job, key="")
    leader.complete(source)
    assert (await leader.settled(job))["state"] == "pending"


async def test_job_fails_if_its_source_has_completed_without_some_of_its_files(leader: Leader) -> None:
    """As a Python call does whose undeclared files exceed their limit."""
    source, job = await leader.post({}, {"from": "#0:data"})
    leader.complete(source, warning=f"{SOME_OUTPUTS_DROPPED.prefix}model.pt")
    record = await leader.settled(job)
    assert (record["state"], record["reason"]) == ("failed", "no_source_files")
    assert "model.pt" in record["error"]


async def test_job_fails_if_the_outputs_were_deleted(leader: Leader) -> None:
    (source,) = await leader.post({})
    leader.complete(source)
    leader.apply(c.DeleteFiles(leader.clock.now, (source,), "requested by ada"))
    (job,) = await leader.post({"from": source})
    assert (await leader.settled(job))["error"].endswith("UTC: requested by ada")


async def is_freed_for_space(leader: Leader, job: str) -> bool:
    space = store_space(Space(100), Space(0, 999))
    leader.dispatcher.files.report(FilesReport("w", "life", 1, (root_of(job),), whole=True, space=space))
    await FileExpiry(leader.dispatcher, 1).run(["w"])
    is_freed = not leader.reader.files.needed([root_of(job)])
    assert is_freed == ("files_deleted" in leader.record(job))
    return is_freed


@pytest.mark.parametrize("array", [None, 1], ids=["job", "array"])
async def test_fetched_step_is_freed_once_all_its_consumers_have_completed(leader: Leader, array: int | None) -> None:
    step, first, second = await leader.post({}, {"from": "#0:data"}, {"from": "#0:data", "array": array})
    leader.complete(step)
    leader.apply(c.MarkJobs(leader.clock.now, (step,), "fetched"))
    await leader.settled(first)
    leader.complete(first)
    assert not await is_freed_for_space(leader, step)
    leader.complete(f"{second}.1" if array else second, ok=False)
    assert not await is_freed_for_space(leader, step)
    await leader.dispatcher.operator.retry(f"{second}.1" if array else second, key="")
    leader.complete(f"{second}.1" if array else second)
    assert await is_freed_for_space(leader, step)
    assert not await is_freed_for_space(leader, first)


async def test_unfetched_model_is_not_freed_because_an_evaluation_has_read_it(leader: Leader) -> None:
    training, evaluation = await leader.post({}, {"from": "#0:model"})
    leader.complete(training)
    await leader.settled(evaluation)
    leader.complete(evaluation)
    assert not await is_freed_for_space(leader, training)


@pytest.mark.parametrize("array", [None, 1], ids=["job", "array"])
async def test_source_is_kept_while_a_job_waits_for_it(leader: Leader, array: int | None) -> None:
    source, slow, job = await leader.post({"array": array}, {}, {"from": "#0:data", "depends_on": "#1"})
    done = f"{source}.1" if array else source
    leader.complete(done)
    leader.clock.advance(1_000)
    assert await leader.dispatcher.operator.purge(("completed",), older_than_ms=0) == 0
    assert await leader.dispatcher.retention.prune(QueueSettings(keep_finished=0)) == 0
    assert leader.apply(c.DeleteFiles(leader.clock.now, (done,), "space")).ids == []
    assert leader.reader.sources.first_awaited([slow, done]) == (done, job)
    await leader.dispatcher.operator.cancel([job], "no", key="")
    assert await leader.dispatcher.operator.purge(("completed",), older_than_ms=0) == 1


async def test_next_leader_binds_a_job_once(leader: Leader, tmp_path: Path) -> None:
    source, job = await leader.post({}, {"from": "#0:data"})
    leader.complete(source)
    leader.state.close()
    leader.state = QueueState(str(tmp_path / "state.db"))
    leader.dispatcher = leader.successor()
    await leader.dispatcher.begin_term()
    record = await leader.settled(job)
    leader.apply(c.Bind(leader.clock.now, record["number"], b"", (), "a late decision of the old leader"))
    assert record["state"] == "pending"
    assert leader.record(job) == record


async def test_job_is_held_back_if_its_dependencies_are_looked_up_later(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dependencies, "MOST_READ", 1)
    source, *jobs = await leader.post({}, *[{"from": "#0:data"}] * 3)
    await leader.dispatcher.waiting.wake_due()
    leader.complete(source)
    assert {leader.record(job)["state"] for job in jobs} == {"waiting"}
    assert [(await leader.settled(job))["state"] for job in jobs] == ["pending"] * 3


async def test_source_with_a_taken_unique_key_is_replaced_by_its_holder(leader: Leader) -> None:
    (holder,) = await leader.post({"unique_key": "k"})
    *_, job = await leader.post({"unique_key": "k"}, {"from": "#0:data"})
    leader.complete(holder)
    assert (await leader.settled(job))["from"]["data"] == {"job": holder, "trees": {"": {"0": root_of(holder)}}}


@pytest.mark.parametrize(
    ("first", "second", "problem"),
    [
        ({}, {"from": "absent"}, "there is no job 'absent'"),
        ({}, {"from": "#7:a"}, "not a job of this batch"),
        ({}, {"from": "#1:a"}, "depends on itself"),
        ({}, {"from": "#0:ended"}, "a path follows the colon"),
        ({}, {"from": "#0:../a"}, "not a path inside"),
        ({}, {"from": ["#0:a", "x:a"]}, "both #0 and x"),
        ({}, {"from": "#0:a", "inputs": {"a": "name"}}, "also the path of an input"),
        ({}, {"from": "#0:a", "outputs": "a/b"}, "inside the input"),
        ({}, {"from": "#0:a", "folder": False}, "without a folder"),
        ({"outputs": "data"}, {"from": "#0:data"}, "would arrive at 'data/data'; use the path '.'"),
        ({"outputs": "data/a.csv"}, {"from": "#0:data"}, "would arrive at 'data/data/a.csv'"),
        ({"outputs": "model", "array": 2}, BEST, "would arrive at 'model/model'"),
        ({"array": 2}, {"from": "#0:."}, "the runs of an array would overwrite each other"),
        ({}, {"from": "#0:.", "cwd": "/srv"}, "needs a directory of the job's own"),
        ({}, {"from": "#0:/"}, "not a path inside"),
        ({}, {"from": {".": []}}, "must be"),
        ({}, BEST, "the source is a single job"),
        ({"array": 1_001}, {"from": "#0:a"}, "the limit is 1,000"),
        ({}, {"publish": "m", "array": 2}, "--from JOB:in --best METRIC --publish m"),
        ({}, {"publish": "m", "nodes": 2}, "--from JOB:in --publish m"),
        ({}, {"publish": "m@2"}, "not a valid name"),
        ({"publish": "m"}, {"inputs": "m"}, "there are no files 'm'"),
    ],
)
async def test_invalid_submission_is_rejected(leader: Leader, first: Any, second: Any, problem: str) -> None:
    with pytest.raises(InvalidInput, match=problem):
        await leader.post(first, second)


@pytest.mark.parametrize(("fields", "best"), [({}, {}), ({"array": 2}, {"best": "val"})])
async def test_doubled_folder_is_rejected_for_an_earlier_source(leader: Leader, fields: Any, best: Any) -> None:
    (source,) = await leader.post({"outputs": "data", **fields})
    with pytest.raises(InvalidInput, match="would arrive at 'data/data'"):
        await leader.post({"from": {"data": {"job": source, **best}}})


@pytest.mark.parametrize("sources", [["#0:.", "#1:./", "#0:."], {".": ["#0", "#1"]}, {"./.": "#0", ".": "#1"}])
async def test_several_sources_can_be_placed_where_the_job_runs(leader: Leader, sources: Any) -> None:
    first, second, job = await leader.post({}, {}, {"from": sources, "outputs": "runs"})
    assert leader.record(job)["from"] == {".": {"job": first}, "./.": {"job": second}}


async def test_job_that_did_not_write_a_declared_output_publishes_nothing(leader: Leader) -> None:
    (job,) = await leader.post({"publish": "m", "outputs": "reports.txt"})
    leader.complete(job, warning=f"{OUTPUT_ABSENT.prefix}reports.txt")
    record = leader.record(job)
    assert (record["state"], record["reason"], leader.versions("m")) == ("failed", "not_published", [])
    assert "reports.txt" in record["error"]


async def test_reused_job_that_did_not_write_a_declared_output_publishes_nothing(leader: Leader) -> None:
    step = {"cache": True, "outputs": "reports.txt"}
    (job,) = await leader.post(step)
    leader.complete(job, warning=f"{OUTPUT_ABSENT.prefix}reports.txt")
    with pytest.raises(Refused, match="did not write a declared output"):
        await leader.post({**step, "publish": "m"})


async def test_outputs_are_published_once_with_the_completion(leader: Leader) -> None:
    leader.put("m")
    first, second, failing = await leader.post(*[{"publish": "m"}] * 3)
    finish = leader.complete(first)
    leader.complete(second)
    leader.complete(failing, ok=False)
    assert leader.apply(finish) == [None]  # the worker repeats its report to the next leader
    assert leader.versions("m") == [root_of("old"), root_of(first), root_of(second)]
    assert [leader.record(job).get("published") for job in (first, second, failing)] == [2, 3, None]
    newest = leader.reader.files.versions("m")[0]
    assert (newest.kind, newest.copies, newest.tags) == ("model", 3, f"job-{second}")


async def test_job_without_outputs_to_publish_fails_without_a_retry(leader: Leader) -> None:
    (job,) = await leader.post({"publish": "m", "max_attempts": 3})
    leader.complete(job, files=0)
    record = leader.record(job)
    assert (record["state"], record["reason"], leader.versions("m")) == ("failed", "not_published", [])


async def test_member_cannot_publish_the_name_of_another_user(leader: Leader) -> None:
    leader.put("taken", "ada")
    with acting_as("bob"):
        for name in ("taken", "loops/x"):
            with pytest.raises(Refused, match="an admin"):
                await leader.post({"publish": name})
        schedule = {"cron": "@daily", "job": {"command": ["true"], "publish": "taken", "user": "bob"}}
        with pytest.raises(Refused, match="belongs to ada"):
            await Scheduler(leader.dispatcher).put("nightly", schedule)
        own, late = await leader.post({"publish": "new"}, {"publish": "late"})
    with acting_as("root", Role.ADMIN):
        (admins,) = await leader.post({"publish": "taken"})
    leader.put("late", "ada")
    for job in (own, late, admins):
        leader.complete(job)
    assert "late belongs to ada" in leader.record(late)["error"]
    assert leader.record(admins)["published"] == 2
    assert leader.reader.files.users_of(["taken", "new", "late"]) == {"taken": "ada", "new": "bob", "late": "ada"}


@pytest.mark.parametrize("exists", [True, False], ids=["old_version", "new_name"])
@pytest.mark.parametrize("together", [True, False], ids=["one_batch", "separately"])
async def test_input_is_the_version_that_an_indirect_dependency_publishes(
    leader: Leader, exists: bool, together: bool
) -> None:
    if exists:
        leader.put("m")
    steps = [{"publish": "m"}, {"depends_on": "#0"}]
    if together:
        train, between, job = await leader.post(*steps, {"depends_on": "#1", "inputs": "m"})
    else:
        train, between = await leader.post(*steps)
        (job,) = await leader.post({"depends_on": between, "inputs": "m"})
    leader.complete(train)
    leader.put("m")  # a later version of another origin
    leader.complete(between)
    record = await leader.settled(job)
    assert (record["inputs"]["m"]["version"], record["inputs"]["m"]["root"]) == (1 + exists, root_of(train))
    assert (record["state"], record["warnings"]) == ("pending", [])


async def test_input_keeps_the_old_version_if_it_is_named_or_the_publisher_failed(leader: Leader) -> None:
    leader.put("m")
    train, pinned, cleanup = await leader.post(
        {"publish": "m", "inputs": "m"},
        {"depends_on": "#0", "inputs": "m@1"},
        {"depends_on": "#0:ended", "inputs": "m"},
    )
    leader.complete(train, ok=False)
    assert [(await leader.settled(job))["inputs"]["m"]["version"] for job in (train, pinned, cleanup)] == [1, 1, 1]
