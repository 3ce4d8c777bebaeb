"""The `outputs` field of a job: its validation, and how it reaches the record and the worker."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.errors import InvalidInput
from coordination.jobs.features import CURRENT, NODE, needed_by
from coordination.jobs.kinds import Kind, Kinds
from coordination.leader.auto_submit.schedules import Scheduler
from coordination.leader.submitting.submission import Submission
from coordination.leader.term.rounds import WorkerCapacity
from coordination.scheduling.fit import Offer
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from tests.unit.coordination.jobs.test_features import ROOT, Leader
from tests.unit.coordination.leader.test_new_leader import leading

KINDS = Kinds({"train": Kind(command=["train", "{run}"], params={"run": "base"})}, {})


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[Leader]:
    async with leading(Leader(str(tmp_path / "state.db"))) as made:
        yield made


def stored_paths(**fields: Any) -> Any:
    submission = Submission(KINDS, 0, batch=False)
    submission.add(fields if "kind" in fields else {"command": ["true"], **fields})
    (job,), _ = submission.finish()
    return json.loads(job.spec).get("output_paths")


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"outputs": []}, None),
        ({"outputs": "lr=1,bs=2"}, ["lr=1,bs=2"]),
        ({"outputs": ["./out/", "logs//./run//"]}, ["out", "logs/run"]),
        ({"outputs": ["out/a", "out2", "out", "./out"]}, ["out2", "out"]),
        ({"outputs": ["out", "./"]}, ["."]),
        ({"outputs": ["runs/{lr}", "runs/0.1/x"], "params": {"lr": 0.1}}, ["runs/0.1"]),
        ({"outputs": "runs/{run}", "kind": "train"}, ["runs/base"]),
        ({"outputs": "runs/{run}", "kind": "train", "params": {"run": "big/"}}, ["runs/big"]),
        ({"outputs": "run", "inputs": {"run/base": "model"}}, ["run"]),
        ({"outputs": "data2", "inputs": ["data"]}, ["data2"]),
        ({"outputs": "data", "inputs": ["data"], "working_dir": ROOT, "cwd": "src"}, ["data"]),
        ({"outputs": "data", "inputs": ["data"], "cwd": "/srv"}, ["data"]),
        ({"outputs": "out", "array": 3}, ["out"]),
        ({"outputs": "out", "array": 3, "working_dir": ROOT, "cwd": "src"}, ["out"]),
        ({"outputs": "out", "array": 3, "cwd": "/srv/{array_index}"}, ["out"]),
        ({"outputs": "out", "array": "7", "cwd": "/srv"}, ["out"]),
        ({"outputs": "out-{array_index}", "array": 3, "cwd": "/srv"}, ["out-{array_index}"]),
    ],
)
def test_outputs_are_stored_normalized(fields: dict[str, Any], expected: list[str] | None) -> None:
    assert stored_paths(**fields) == expected


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"outputs": ""}, "empty"),
        ({"outputs": "/tmp/out"}, "relative path"),
        ({"outputs": "a/../../b"}, "relative path"),
        ({"outputs": "~/out"}, "relative path"),
        ({"outputs": "a\0b"}, "NUL"),
        ({"outputs": "*.pt"}, "is a pattern"),
        ({"outputs": "ckpt[0-9]"}, "is a pattern"),
        ({"outputs": "{a,b}"}, "is a pattern"),
        ({"outputs": "runs/$P2P_JOB_ID"}, "variables are not expanded"),
        ({"outputs": "x" * 256}, "too long"),
        ({"outputs": [f"out{n}" for n in range(101)]}, "at most 100"),
        ({"outputs": {"out": "out"}}, "list"),
        ({"outputs": "{run}", "params": {"run": "../x"}}, "relative path"),
        ({"outputs": "{run}/x", "params": {"run": ""}}, "relative path"),
        ({"outputs": "runs/{lr}"}, "not a param"),
        ({"outputs": "runs/{array_index}"}, "not an array"),
        ({"outputs": "data", "inputs": ["data"]}, "is the input"),
        ({"outputs": "data/cache", "inputs": ["data"]}, "inside the input"),
        ({"outputs": ".", "inputs": {"src": "data"}, "working_dir": ROOT, "cwd": "src"}, "is the input"),
        ({"outputs": ["out", "./"], "cwd": "/srv"}, "roll back all of /srv"),
        ({"outputs": "{run}", "params": {"run": "."}, "cwd": "~"}, "roll back all of ~"),
        ({"outputs": "out", "folder": False}, "without a folder"),
        ({"outputs": ["a{array_index}", "b"], "array": 2, "cwd": "/srv"}, "overwrite each other's 'b'"),
        ({"outputs": "out", "array": 2, "cwd": "~/project"}, "overwrite each other's 'out'"),
    ],
)
def test_invalid_outputs_are_rejected_with_the_reason(fields: dict[str, Any], message: str) -> None:
    with pytest.raises(InvalidInput, match=message) as rejected:
        stored_paths(**fields)
    assert rejected.value.field.startswith("outputs")


async def test_output_paths_reach_the_records_and_the_worker(leader: Leader) -> None:
    (array,) = await leader.post({"outputs": "out/{array_index}", "array": "4"})
    offer = Offer(node="n1", cpus=8, features=CURRENT)
    leader.dispatcher.placement.update_capacity(WorkerCapacity(offer, offer, 8))
    (claimed,), _ = await leader.dispatcher.placement.claim("n1", wait_seconds=0)
    (described,) = (await leader.dispatcher.attempts.describe([(claimed["id"], 1)])).values()
    assert claimed["output_paths"] == described["output_paths"] == ["out/4"]
    assert leader.record(claimed["id"])["output_paths"] == ["out/4"]
    assert (leader.reader.array(array) or {})["output_paths"] == ["out/{array_index}"]


async def test_the_job_of_a_schedule_has_its_outputs(leader: Leader) -> None:
    scheduler, job = Scheduler(leader.dispatcher), {"command": ["true"], "outputs": "./out/"}
    with pytest.raises(InvalidInput, match="not an array"):
        await scheduler.put("bad", {"cron": "@daily", "job": {**job, "outputs": "{array_index}"}})
    await scheduler.put("nightly", {"cron": "@daily", "job": job})
    leader.clock.now = round((await scheduler.row("nightly"))["next_due_at"] * 1000)
    assert await scheduler.run_due() == 1
    (record,), _ = leader.reader.jobs(filters={}, limit=2, before=None)
    assert record["output_paths"] == ["out"]


def test_published_trees_in_a_record_do_not_need_a_node() -> None:
    assert needed_by({"outputs": [{"root": ROOT}], "output_paths": []}) == frozenset()
    assert needed_by({"output_paths": ["out"]}) == {NODE}
    assert needed_by({"snapshots": [{"attempt": 1}]}) == {NODE}


@pytest.mark.parametrize(
    ("description", "expected"),
    [
        ({}, "/jobs/a.1"),
        ({"output_paths": ["out"]}, "/jobs/a.1/work"),
        ({"output_paths": ["out"], "cwd": "/srv"}, "/srv"),
        ({"output_paths": ["out"], "cwd": "src", "working_dir": ROOT}, "/jobs/a.1/work/src"),
    ],
)
def test_the_start_directory_of_a_job(description: dict[str, Any], expected: str) -> None:
    assert LocalJob(id="a", attempt=1, spec=ClaimedSpec(description), directory="/jobs/a.1").cwd == Path(expected)
