"""What a worker reports of exited attempts while their files are copied."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from coordination.queue.tables.files import Outputs
from p2p.runner.client import AttemptReport
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.phases import Phase
from p2p.worker.hooks import WorkerHooks
from p2p.worker.lifecycle.finishing import Finisher, FinishingParts
from p2p.worker.lifecycle.outbox import ResultOutbox
from p2p.worker.to_leader.capacity import SLOW_SECONDS, ExitedAttempts
from tests.unit.coordination.scheduling.virtual_cluster import box
from tests.unit.p2p.worker.parts import new_finisher, new_job_files
from tests.unit.p2p.worker.snapshots.test_job_snapshots import Node


@pytest.fixture
def allocations(tmp_path):
    return Allocations("w", box("w", cpus=8, gpus=2, memory_mb=1_000), tmp_path, 4)


def add(allocations, name, phase=Phase.STORING, gpus=(), reason="exit", exit_code=0, **requires):
    job = allocations.add({"id": name, "attempt": 1, "requires": requires, "gpus": gpus})
    if phase is Phase.STORING:
        job.phase = Phase.RUNNING
        report = AttemptReport(name, 1, "exited", reason=reason, exit_code=exit_code, started_ms=5)
        ResultOutbox(None, allocations, Counter(), Finisher(FinishingParts(WorkerHooks()))).add(report)
    job.phase = phase


def held(exits, now):
    return {exited.job: exited.holds_resources for exited in exits.look(now)}


def test_only_attempts_that_store_for_a_while_are_reported(allocations):
    exits = ExitedAttempts(allocations, {})
    add(allocations, "running", Phase.RUNNING)
    add(allocations, "preparing", Phase.PREPARING)
    add(allocations, "storing")
    assert held(exits, 0) == {}
    assert held(exits, SLOW_SECONDS) == {"storing": False}


@pytest.mark.parametrize(
    ("reason", "holds"),
    [("exit", True), ("timeout", True), ("stale", True), ("cancelled", False), ("preempted", False)],
)
def test_attempt_that_may_be_retried_keeps_its_resources_from_less_urgent_jobs(allocations, reason, holds):
    exits = ExitedAttempts(allocations, {})
    add(allocations, "ended", reason=reason, exit_code=1, cpus=8)
    add(allocations, "completed", cpus=8)
    exits.look(0)
    assert held(exits, SLOW_SECONDS) == {"ended": holds, "completed": not holds}


@pytest.mark.parametrize(
    ("shape", "fitting"),
    [
        ({"gpus": ["w-0"]}, 2),
        ({"gpus": ["w-0"], "gpu_share": 0.6}, 3),
        ({"cpus": 8}, 1),
        ({"memory_mb": 400}, 2),
        ({"cpus": 0}, 4),
    ],
)
def test_attempts_beyond_one_full_node_keep_their_resources_until_an_earlier_one_is_safe(allocations, shape, fitting):
    exits, names = ExitedAttempts(allocations, {}), "abcdef"
    for name in names:
        add(allocations, name, **shape)
    exits.look(0)
    assert held(exits, SLOW_SECONDS) == {name: n >= fitting for n, name in enumerate(names)}
    del allocations.jobs["a", 1]
    assert held(exits, SLOW_SECONDS) == {name: n >= fitting for n, name in enumerate(names[1:])}


async def test_outputs_are_announced_before_any_copy_and_go_to_the_node_that_has_the_snapshot(tmp_path):
    node, saved, copies = Node(tmp_path), asyncio.Event(), []
    job, files, replicate = node.add("a"), new_job_files(node, node.snapshots), node.replicate

    async def note_copy(root, *arguments, near=(), **more):
        copies.append((root, list(near), files.expected.get(job.key)))
        return await replicate(root, *arguments, **more)

    node.replicate, job.phase = note_copy, Phase.ENDED
    (job.checkpoints_folder / "step").write_text("1")
    (job.outputs_folder / "model").write_text("2")
    new_finisher(files).store(job, AttemptReport("a", 1, "exited", reason="exit", exit_code=0, started_ms=5), saved.set)
    await saved.wait()
    assert Outputs.unpacked(copies[0][2]) == Outputs.unpacked(job.outcome.outputs)
    assert copies[-1][:2] == (Outputs.unpacked(job.outcome.outputs).root, ["n1", "n2"])
    files.reported(job)
    assert not files.expected
    await files.stop()


def test_far_worker_releases_no_more_than_one_full_node(allocations):
    exits = ExitedAttempts(allocations, {}, is_far=lambda: True)
    for name in "abc":
        add(allocations, name, gpus=["w-0"])
        assert exits.expect_slow_result(AttemptReport(name, 1, "exited", started_ms=5, ended_ms=60_000))
    assert held(exits, 0) == {"a": False, "b": False, "c": True}


async def test_undeclared_outputs_are_in_use_until_their_result_is_reported(tmp_path):
    node, saved = Node(tmp_path), asyncio.Event()
    job, files = node.add("a", working_dir="0" * 64), new_job_files(node, node.snapshots)
    job.work.mkdir(exist_ok=True)
    files.undeclared.mark_start(job)
    (job.work / "status").write_text("the same as that of a job which keep has just deleted")
    job.phase, job.started_ms = Phase.ENDED, 5
    new_finisher(files).store(job, AttemptReport("a", 1, "exited", reason="exit", exit_code=0, started_ms=5), saved.set)
    await saved.wait()
    root = Outputs.unpacked(job.outcome.outputs).root
    assert files.is_in_use(root)
    files.reported(job)
    assert not files.is_in_use(root)
    await files.stop()
