"""A job is tried again where something can be different, and only there; it says what and why."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.leader.another_try import LONG_MS
from coordination.leader.dispatcher import GATHER_MS
from coordination.queue import commands as c
from tests.unit.coordination.leader.harness import LeaderWithWorkers
from tests.unit.coordination.leader.test_new_leader import LEASE

MODULE = "exit code 1: Traceback (most recent call last):\nModuleNotFoundError: No module named 'torch'"
PROGRAM = "cannot run 'nvcc': no such program in PATH='/bin'"
FOLDER = "cannot enter the directory '/data': No such file or directory"
SHELL = "exit code 127: sh: 1: ffmpeg: not found"
FULL = "killed by SIGKILL (the kernel's OOM killer)"
LIMIT = "killed: used more than its memory limit of 100 MB"


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[LeaderWithWorkers]:
    """Three workers, and a leader that knows them."""
    leader = LeaderWithWorkers(str(tmp_path / "state.db"))
    await leader.dispatcher.begin_term()
    leader.clock.advance(LEASE)
    await hire(leader, "n1", "n2", "n3")
    yield leader
    leader.close()


async def hire(leader: LeaderWithWorkers, *workers: str) -> None:
    leader.hire(*workers)
    leader.dispatcher.rounds.wake(everything=True)
    await asyncio.sleep(0)


async def fail(leader: LeaderWithWorkers, job: str, worker: str, **how: Any) -> dict[str, Any]:
    """One attempt there ends so; what is known of the job then."""
    leader.give(job, worker)
    done = c.AttemptDone(job, leader.attempts[job], worker, False, None, "boom", 1, True, 0, "exit")
    assert await leader.dispatcher.finish((done._replace(**how),)) == [None]
    record = leader.reader.job(job)
    assert record is not None
    return record


@pytest.mark.parametrize(
    ("how", "lacks"),
    [
        ({"error": MODULE}, "exit: ModuleNotFoundError: No module named 'torch'"),
        ({"error": PROGRAM, "exit_code": 127, "cause": "spawn_failed"}, "spawn_failed: its program is not there"),
        ({"error": FOLDER, "exit_code": 126, "cause": "spawn_failed"}, "spawn_failed: its folder is not there"),
        ({"error": FULL, "exit_code": -9, "cause": "out_of_memory"}, "out_of_memory: more memory than the node has"),
        ({"error": SHELL, "exit_code": 127}, "exit: a program or a library that it uses is not there"),
    ],
    ids=["module", "program", "folder", "memory", "command of a shell"],
)  # fmt: skip
async def test_what_another_node_may_have_is_looked_for_on_each_once(
    leader: LeaderWithWorkers, how: dict[str, Any], lacks: str
) -> None:
    for worker in ("n1", "n2"):
        record = await fail(leader, "a", worker, **how)
        assert (record["state"], record["reason"]) == ("pending", f"retry: {lacks}")
    record = await fail(leader, "a", "n3", **how)
    assert (record["state"], record["reason"], record["failed_attempts"]) == ("failed", lacks, 3)
    assert record["error"] == f"{how['error']} (not tried again: it failed so on every node that it fits: n1, n2, n3)"


async def test_a_setup_that_fails_is_tried_once_more_elsewhere(leader: LeaderWithWorkers) -> None:
    how = {"error": "its setup ended with exit code 1: make", "exit_code": None, "cause": c.SETUP_FAILED}
    lacks = "setup_failed: something that it needs is not there"
    record = await fail(leader, "a", "n1", **how)
    assert (record["state"], record["reason"]) == ("pending", f"retry: {lacks}")
    record = await fail(leader, "a", "n3", **how)
    assert (record["state"], record["reason"]) == ("failed", lacks)
    assert record["error"] == f"{how['error']} (not tried again: it failed so on two nodes: n1, n3)"


async def test_where_there_is_no_other_node_it_has_failed(leader: LeaderWithWorkers) -> None:
    leader.submit("a", requires='{"cpus":1.0,"node":"n2"}')
    record = await fail(leader, "a", "n2", error=MODULE)
    assert record["state"] == "failed"
    assert record["error"].endswith("(not tried again: it fits no other node than n2 now)")


async def test_a_job_that_lacks_another_thing_there_goes_on(leader: LeaderWithWorkers) -> None:
    """Somebody is installing it."""
    for worker, module in (("n1", "a"), ("n2", "a"), ("n3", "b")):
        record = await fail(leader, "a", worker, error=f"ModuleNotFoundError: No module named {module!r}")
    assert record["state"] == "pending"


async def test_a_leader_that_does_not_know_all_workers_yet_gives_no_job_up(tmp_path: Path) -> None:
    leader = LeaderWithWorkers(str(tmp_path / "state.db"))
    for worker in ("n1", "n2"):
        await leader.dispatcher.begin_term()
        await leader.run(worker, f"before-{worker}", ok=True)
    await leader.dispatcher.begin_term()
    await hire(leader, "n1")
    assert (await fail(leader, "a", "n1", error=MODULE))["state"] == "pending"
    leader.clock.advance(GATHER_MS)
    assert (await fail(leader, "b", "n1", error=MODULE))["state"] == "pending", "n2 has worked, and is not there yet"
    await hire(leader, "n2")
    assert (await fail(leader, "b", "n2", error=MODULE))["state"] == "failed"
    leader.close()


async def test_a_job_that_was_killed_for_its_own_limit_of_memory_has_failed(leader: LeaderWithWorkers) -> None:
    record = await fail(leader, "a", "n1", error=LIMIT, exit_code=-9, cause="memory_limit")
    assert (record["state"], record["reason"]) == ("failed", "memory_limit")
    assert (
        record["error"] == f"{LIMIT} (not tried again: any node would hold it to the same limit: ask for more memory)"
    )


async def test_but_not_if_the_next_attempt_gets_further(leader: LeaderWithWorkers) -> None:
    over = {"error": LIMIT, "exit_code": -9, "cause": "memory_limit"}
    assert (await fail(leader, "a", "n1", **over, checkpoint=b'{"step":1}'))["state"] == "pending"
    assert (await fail(leader, "a", "n1", **over, checkpoint=b'{"step":2}'))["state"] == "pending"
    assert (await fail(leader, "a", "n1", **over, checkpoint=b'{"step": 2}'))["state"] == "failed"


@pytest.mark.parametrize("cause", ["memory_limit", "out_of_memory"])
async def test_nor_if_it_ran_for_so_long_that_it_may_have_kept_something_itself(
    leader: LeaderWithWorkers, cause: str
) -> None:
    started = leader.clock.now
    leader.clock.advance(LONG_MS)
    await hire(leader, "n1")
    for _ in range(3):
        record = await fail(leader, "a", "n1", error=LIMIT, exit_code=-9, cause=cause, started_ms=started)
        assert (record["state"], record["reason"]) == ("pending", f"retry: {cause}")


async def test_nor_if_the_memory_of_the_node_was_full_of_others(leader: LeaderWithWorkers) -> None:
    leader.give("neighbour", "n1")
    await asyncio.sleep(0)
    for _ in range(3):
        record = await fail(leader, "a", "n1", error=FULL, exit_code=-9, cause="out_of_memory")
        assert (record["state"], record["reason"]) == ("pending", "retry: out_of_memory")


@pytest.mark.parametrize("how", [{}, {"exit_code": -11}, {"cause": "cuda_oom"}, {"cause": "runner_lost"}], ids=str)
async def test_who_ends_for_a_reason_that_nobody_knows_is_tried_again_as_ever(
    leader: LeaderWithWorkers, how: dict[str, Any]
) -> None:
    for _ in range(5):
        record = await fail(leader, "a", "n1", **how)
        assert (record["state"], record["reason"], record["error"]) == (
            "pending",
            f"retry: {how.get('cause', 'exit')}",
            "boom",
        )


async def test_the_authors_word_on_exit_codes_goes_before(leader: LeaderWithWorkers) -> None:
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
    ids=["crash", "time limit", "time limit, and it ended well", "memory"],
)
async def test_signals_have_the_exit_codes_of_shells_there(
    leader: LeaderWithWorkers, how: dict[str, Any], code: int
) -> None:
    leader.submit("a", no_retry=f"2,{code}")
    record = await fail(leader, "a", "n1", **how)
    assert (record["state"], record["error"]) == (
        "failed",
        f"boom (not tried again: {code} is one of no_retry_exit_codes)",
    )


async def test_a_range_that_begins_with_exit_codes_means_no_signals(leader: LeaderWithWorkers) -> None:
    leader.submit("a", no_retry="1-255")
    assert (await fail(leader, "a", "n1", exit_code=-11))["state"] == "pending"
