"""A failed job is retried only where the outcome can differ, and its record explains why."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.job_warnings import UNPARSED_UUID
from coordination.leader.core import GATHER_MS
from coordination.leader.retrying.retry_decision import LONG_MS
from coordination.queue import commands as c
from tests.unit.coordination.leader.harness import LeaderWithWorkers
from tests.unit.coordination.leader.test_new_leader import LEASE

MODULE = "exit code 1: Traceback (most recent call last):\nModuleNotFoundError: No module named 'torch'"
PROGRAM = "cannot run 'nvcc': no such program in PATH='/bin'"
FOLDER = "cannot enter the directory '/data': No such file or directory"
SHELL = "exit code 127: sh: 1: ffmpeg: not found"
NOT_FOUND: dict[str, Any] = {"error": SHELL, "exit_code": 127}
FULL = "killed by SIGKILL (the kernel's OOM killer)"
LIMIT = "killed: used more than its memory limit of 100 MB"


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[LeaderWithWorkers]:
    """A leader with three known workers."""
    leader = LeaderWithWorkers(str(tmp_path / "state.db"))
    await leader.dispatcher.begin_term()
    leader.clock.advance(LEASE)
    await add_workers(leader, "n1", "n2", "n3")
    yield leader
    leader.close()


async def add_workers(leader: LeaderWithWorkers, *workers: str) -> None:
    leader.add_workers(*workers)
    leader.dispatcher.rounds.wake(everything=True)
    await asyncio.sleep(0)


async def fail(leader: LeaderWithWorkers, job: str, worker: str, **how: Any) -> dict[str, Any]:
    """Fail one attempt on the worker and return the job's record."""
    leader.give(job, worker)
    done = c.AttemptDone(job, leader.attempts[job], worker, False, None, "boom", 1, True, 0, "exit")
    assert await leader.dispatcher.results.finish((done._replace(**how),)) == [None]
    record = leader.reader.job(job)
    assert record is not None
    return record


@pytest.mark.parametrize(
    ("how", "lacks"),
    [
        ({"error": PROGRAM, "exit_code": 127, "cause": "spawn_failed"}, "spawn_failed: its program is not there"),
        ({"error": FOLDER, "exit_code": 126, "cause": "spawn_failed"}, "spawn_failed: its folder is not there"),
        ({"error": FULL, "exit_code": -9, "cause": "out_of_memory"}, "out_of_memory: more memory than the node has"),
        ({"error": SHELL, "exit_code": 127}, "exit: a program or a library that it uses is not there"),
    ],
    ids=["program", "folder", "memory", "command of a shell"],
)  # fmt: skip
async def test_job_missing_a_node_resource_is_tried_once_on_each_node(
    leader: LeaderWithWorkers, how: dict[str, Any], lacks: str
) -> None:
    for worker in ("n1", "n2"):
        record = await fail(leader, "a", worker, **how)
        assert (record["state"], record["reason"]) == ("pending", f"retry: {lacks}")
    record = await fail(leader, "a", "n3", **how)
    assert (record["state"], record["reason"], record["failed_attempts"]) == ("failed", lacks, 3)
    assert (
        record["error"]
        == f"{how['error']} (not tried again: it failed in the same way on every node that it fits: n1, n2, n3)"
    )


async def test_a_setup_that_fails_is_tried_once_more_elsewhere(leader: LeaderWithWorkers) -> None:
    how = {"error": "its setup ended with exit code 1: make", "exit_code": None, "cause": c.SETUP_FAILED}
    lacks = "setup_failed: something that it needs is not there"
    record = await fail(leader, "a", "n1", **how)
    assert (record["state"], record["reason"]) == ("pending", f"retry: {lacks}")
    record = await fail(leader, "a", "n3", **how)
    assert (record["state"], record["reason"]) == ("failed", lacks)
    assert record["error"] == f"{how['error']} (not tried again: it failed in the same way on two nodes: n1, n3)"


async def test_job_fails_if_no_other_node_fits(leader: LeaderWithWorkers) -> None:
    leader.submit("a", requires='{"cpus":1.0,"node":"n2"}')
    record = await fail(leader, "a", "n2", **NOT_FOUND)
    assert record["state"] == "failed"
    assert record["error"].endswith("(not tried again: it would fail again on n2, and no other node can run it now)")


async def test_missing_module_is_named_in_the_history_and_ends_no_retries(leader: LeaderWithWorkers) -> None:
    for worker in ("n1", "n2", "n3"):
        record = await fail(leader, "a", worker, error=MODULE)
        assert record["reason"] == "retry: exit: ModuleNotFoundError: No module named 'torch'"


async def test_job_is_retried_until_a_new_leader_knows_all_workers(tmp_path: Path) -> None:
    leader = LeaderWithWorkers(str(tmp_path / "state.db"))
    for worker in ("n1", "n2"):
        await leader.dispatcher.begin_term()
        await leader.run(worker, f"before-{worker}", ok=True)
    await leader.dispatcher.begin_term()
    await add_workers(leader, "n1")
    assert (await fail(leader, "a", "n1", **NOT_FOUND))["state"] == "pending"
    leader.clock.advance(GATHER_MS)
    assert (await fail(leader, "b", "n1", **NOT_FOUND))["state"] == "pending", "n2 has worked, and is not there yet"
    await add_workers(leader, "n2")
    assert (await fail(leader, "b", "n2", **NOT_FOUND))["state"] == "failed"
    leader.close()


async def test_job_killed_for_its_memory_limit_is_not_retried(leader: LeaderWithWorkers) -> None:
    record = await fail(leader, "a", "n1", error=LIMIT, exit_code=-9, cause="memory_limit")
    assert (record["state"], record["reason"]) == ("failed", "memory_limit")
    assert record["error"] == f"{LIMIT} (not tried again: the same limit would apply on any node)"


async def test_memory_limit_kill_is_retried_if_the_checkpoint_advanced(leader: LeaderWithWorkers) -> None:
    over = {"error": LIMIT, "exit_code": -9, "cause": "memory_limit"}
    assert (await fail(leader, "a", "n1", **over, checkpoint=b'{"step":1}'))["state"] == "pending"
    assert (await fail(leader, "a", "n1", **over, checkpoint=b'{"step":2}'))["state"] == "pending"
    assert (await fail(leader, "a", "n1", **over, checkpoint=b'{"step": 2}'))["state"] == "failed"


@pytest.mark.parametrize("cause", ["memory_limit", "out_of_memory"])
async def test_memory_kill_is_retried_after_a_long_run(leader: LeaderWithWorkers, cause: str) -> None:
    started = leader.clock.now
    leader.clock.advance(LONG_MS)
    await add_workers(leader, "n1")
    for _ in range(3):
        record = await fail(leader, "a", "n1", error=LIMIT, exit_code=-9, cause=cause, started_ms=started)
        assert (record["state"], record["reason"]) == ("pending", f"retry: {cause}")


async def test_oom_kill_is_retried_if_other_jobs_shared_the_node(leader: LeaderWithWorkers) -> None:
    leader.give("neighbour", "n1")
    await asyncio.sleep(0)
    for _ in range(3):
        record = await fail(leader, "a", "n1", error=FULL, exit_code=-9, cause="out_of_memory")
        assert (record["state"], record["reason"]) == ("pending", "retry: out_of_memory")


@pytest.mark.parametrize("how", [{}, {"exit_code": -11}, {"cause": "cuda_oom"}, {"cause": "runner_lost"}], ids=str)
async def test_failure_with_an_unrecognized_cause_is_retried_normally(
    leader: LeaderWithWorkers, how: dict[str, Any]
) -> None:
    for _ in range(5):
        record = await fail(leader, "a", "n1", **how)
        assert (record["state"], record["reason"], record["error"]) == (
            "pending",
            f"retry: {how.get('cause', 'exit')}",
            "boom",
        )


async def test_no_retry_exit_codes_take_precedence(leader: LeaderWithWorkers) -> None:
    leader.submit("a", no_retry="1")
    record = await fail(leader, "a", "n1", error=MODULE)
    assert (record["state"], record["reason"]) == ("failed", "exit: code 1 is not retried")


@pytest.mark.parametrize(
    ("how", "code"),
    [
        ({"exit_code": -11}, 139),
        ({"exit_code": -15, "cause": "timeout"}, 143),
        ({"exit_code": 0, "cause": "timeout"}, 143),
        ({"exit_code": -9, "cause": "out_of_memory"}, 137),
    ],
    ids=["crash", "time limit", "time limit with exit code 0", "memory"],
)
async def test_no_retry_exit_codes_match_signals_by_their_shell_codes(
    leader: LeaderWithWorkers, how: dict[str, Any], code: int
) -> None:
    leader.submit("a", no_retry=f"2,{code}")
    record = await fail(leader, "a", "n1", **how)
    why = "the same time limit would apply" if code == 143 else f"--no-retry-on lists its signal as {code}"
    assert (record["state"], record["error"]) == ("failed", f"boom (not tried again: {why})")


async def test_no_retry_range_starting_below_the_signal_codes_matches_no_signal(leader: LeaderWithWorkers) -> None:
    leader.submit("a", no_retry="1-255")
    assert (await fail(leader, "a", "n1", exit_code=-11))["state"] == "pending"


@pytest.mark.parametrize("codes", ["1-125,127", "1-255"])
async def test_missing_program_is_tried_elsewhere_although_127_is_listed(leader: LeaderWithWorkers, codes: str) -> None:
    leader.submit("a", no_retry=codes)
    record = await fail(leader, "a", "n1", error=PROGRAM, exit_code=127, cause="spawn_failed")
    assert record["state"] == "pending"


@pytest.mark.parametrize(
    ("job", "reason"),
    [
        ({}, "retry: gpu_uuids"),
        ({"max_attempts": 1}, "gpu_uuids"),
        ({"no_retry": "1"}, "exit: code 1 is not retried"),
        ({"no_retry": "1", "requires": '{"features":["slurm"],"nodes":2}'}, "retry: gpu_uuids"),
        ({"no_retry": "1", "spec": b'{"command":["p2p-call"]}'}, "retry: gpu_uuids"),
        ({"no_retry": "1", "spec": b'{"command":["a"],"cuda_devices":"index"}'}, "retry: gpu_uuids"),
        ({"spec": b'{"command":["a"],"cuda_devices":"uuid"}'}, "retry: exit"),
    ],
    ids=["plain", "last attempt", "own exit codes", "sbatch", "function", "its node has no indexes", "chose UUIDs"],
)
async def test_gang_that_cannot_parse_uuids_is_switched_unless_its_author_has_decided(
    leader: LeaderWithWorkers, job: dict[str, Any], reason: str
) -> None:
    leader.submit("a", **{"requires": '{"nodes":2}', **job})
    leader.give("a", "n1", "n2")
    done = c.AttemptDone("a", 1, "n2", False, None, "exit code 1", 1, True, 0, "exit")
    done = done.with_warning(UNPARSED_UUID("it needs indexes"))
    assert await leader.dispatcher.results.finish((done,)) == [None]
    assert leader.reader.job("a")["reason"] == reason


async def test_summary_of_a_failure_is_shown_and_decides_nothing(leader: LeaderWithWorkers) -> None:
    details = {"warnings": [], "last_line": "====", "summary": "ImportError: x at https://a:hunter2@host/"}
    record = await fail(leader, "a", "n1", error="exit code 1: ====", details=details)
    assert record["reason"] == "retry: exit"
    assert record["failure"].startswith("exit code 1: ====\nImportError: x") and "hunter2" not in record["error"]
