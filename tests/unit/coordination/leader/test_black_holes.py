"""The leader cordons a node on which every job fails, once and with a reason. Faulty jobs cordon no node."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from pathlib import Path

import pytest

from coordination.leader.node_maintenance import FIRST_PAUSE_MS
from coordination.queue import commands as c
from tests.unit.coordination.drive import T0
from tests.unit.coordination.leader.harness import LeaderWithWorkers

AGAIN = datetime.fromtimestamp((T0 + FIRST_PAUSE_MS) / 1000, UTC).strftime("%Y-%m-%d %H:%M UTC")
WHY = f"several jobs in a row failed on it and succeed on other nodes, mostly with: boom; it gets work again at {AGAIN}"


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[LeaderWithWorkers]:
    """Six workers, one of which keeps completing jobs."""
    leader = LeaderWithWorkers(str(tmp_path / "state.db"))
    await leader.dispatcher.begin_term()
    leader.add_workers("bad", "good", "n3", "n4", "n5", "n6")
    await leader.run("good", "g1", "g2", ok=True)
    leader.healthy = "good"
    yield leader
    leader.close()


async def test_node_with_five_failed_jobs_is_cordoned_and_reported_once(leader: LeaderWithWorkers) -> None:
    await leader.run("bad", *"abcd", ok=False)
    assert (leader.dispatcher.maintenance.marks, leader.reported) == ({}, [])
    await leader.run("bad", "e", ok=False)
    mark = leader.dispatcher.maintenance.marks["bad"]
    assert (mark.cordoned, mark.draining, mark.reason) == (1, 0, f"by itself: {WHY}")
    assert leader.dispatcher.rounds.unschedulable == {"bad": "cordoned"}
    await leader.run("bad", *"fghijk", ok=False)  # jobs that it had already claimed
    await leader.turn()
    assert leader.reported == [("bad", WHY)]
    assert [mark.since_ms for mark in leader.reader.nodes()] == [mark.since_ms]


async def test_repeated_failures_of_one_job_cordon_no_node(leader: LeaderWithWorkers) -> None:
    await leader.run("bad", *"aaaaaaaa", ok=False)
    assert leader.dispatcher.maintenance.marks == {}


async def test_jobs_that_fail_everywhere_cordon_no_node(leader: LeaderWithWorkers) -> None:
    leader.healthy = ""
    await leader.run("n3", "x1", "x2", "x3", ok=False)
    await leader.run("bad", *"abcde", ok=False)
    assert leader.dispatcher.maintenance.marks == {}


async def test_success_resets_the_failure_count(leader: LeaderWithWorkers) -> None:
    await leader.run("bad", *"abcd", ok=False)
    await leader.run("bad", "fine", ok=True)
    await leader.run("bad", *"efgh", ok=False)
    assert leader.dispatcher.maintenance.marks == {}
    await leader.run("bad", "i", ok=False)
    assert set(leader.dispatcher.maintenance.marks) == {"bad"}


async def test_at_most_a_third_of_the_nodes_are_cordoned(leader: LeaderWithWorkers) -> None:
    await leader.run("good", *(f"g{n}" for n in range(3, 40)), ok=True)
    for node in ("n3", "n4", "n5"):
        for n in range(5):
            leader.give(f"{node}-{n}", node)
            leader.end(f"{node}-{n}", node, ok=False)
    await leader.turn()
    assert set(leader.dispatcher.maintenance.marks) == {"n3", "n4"}
    await leader.run("n5", "n5-9", ok=False)
    assert set(leader.dispatcher.maintenance.marks) == {"n3", "n4"}
    await leader.dispatcher.maintenance.mark("n3", cordoned=False, reason="mended")
    await leader.run("n5", "n5-10", ok=False)
    assert set(leader.dispatcher.maintenance.marks) == {"n4", "n5"}


async def test_failing_node_is_cordoned_only_after_another_node_succeeds(tmp_path: Path) -> None:
    """Until a job succeeds on another node, the jobs themselves may be at fault."""
    leader = LeaderWithWorkers(str(tmp_path / "state.db"))
    await leader.dispatcher.begin_term()
    leader.add_workers("bad", "good", "n3", "n4")
    await leader.run("bad", *"abcde", ok=False)
    assert leader.dispatcher.maintenance.marks == {}
    await leader.run("good", "g1", ok=True)
    assert set(leader.dispatcher.maintenance.marks) == {"bad"}
    leader.close()


async def test_of_two_nodes_neither_is_cordoned(tmp_path: Path) -> None:
    leader = LeaderWithWorkers(str(tmp_path / "state.db"))
    await leader.dispatcher.begin_term()
    leader.add_workers("bad", "good")
    leader.healthy = "good"
    await leader.run("bad", *"abcdefgh", ok=False)
    assert leader.dispatcher.maintenance.marks == {}
    leader.close()


async def test_uncordon_resets_the_failure_count(leader: LeaderWithWorkers) -> None:
    await leader.run("bad", *"abcde", ok=False)
    await leader.dispatcher.maintenance.mark("bad", cordoned=False, reason="mended")
    assert leader.reported == [("bad", WHY), ("bad", "")], "the alert is cleared"
    await leader.run("bad", *"fghi", ok=False)
    assert leader.dispatcher.maintenance.marks == {}
    await leader.run("bad", "j", ok=False)
    assert leader.reason("bad") == f"by itself: {WHY}"
    assert leader.reported == [("bad", WHY), ("bad", ""), ("bad", WHY)]


async def test_operators_mark_is_not_overwritten(leader: LeaderWithWorkers) -> None:
    await leader.dispatcher.maintenance.mark("bad", draining=True, reason="maintenance")
    await leader.run("bad", *"abcdef", ok=False)
    mark = leader.dispatcher.maintenance.marks["bad"]
    assert (mark.cordoned, mark.draining, mark.reason, leader.reported) == (0, 1, "maintenance", [])


@pytest.mark.parametrize(
    ("cause", "counts"),
    [
        ("exit", True),
        ("spawn_failed", True),
        ("timeout", False),
        ("preempted", False),
        ("drained", False),
        ("cuda_oom", False),  # small GPUs are not a fault
        ("memory_limit", False),
    ],
)
async def test_only_failures_that_the_node_may_have_caused_count(
    leader: LeaderWithWorkers, cause: str, counts: bool
) -> None:
    await leader.run("bad", *"abcdefg", ok=False, cause=cause)
    assert set(leader.dispatcher.maintenance.marks) == ({"bad"} if counts else set())


async def test_cancelled_expired_and_released_jobs_do_not_count(leader: LeaderWithWorkers) -> None:
    for n in range(6):
        leader.give(f"c{n}", "bad")
        leader.apply(c.Cancel(T0, (f"c{n}",), "by hand"))
        leader.give(f"l{n}", "bad")
        leader.apply(c.Expire(T0, (c.Lapse(f"l{n}", 1, "lease_lapsed"),)))
        leader.give(f"r{n}", "bad")
        leader.apply(c.Release(T0, (f"r{n}",), "by hand", ""))
    await leader.turn()
    assert leader.dispatcher.maintenance.marks == {}


async def test_gang_failure_counts_against_the_node_of_the_failed_member(leader: LeaderWithWorkers) -> None:
    for n in range(5):
        leader.submit(f"gang{n}", requires='{"cpus":1.0,"nodes":2}')
        leader.give(f"gang{n}", "n3", "bad")
        leader.end(f"gang{n}", "bad", ok=False)
        await leader.turn()
    assert set(leader.dispatcher.maintenance.marks) == {"bad"}
    record = leader.reader.job("gang0")
    assert record is not None
    assert record["placement_hints"]["avoid"] == ["bad"], "the next attempt avoids that node"


async def test_new_leader_raises_the_alert_and_the_old_leader_clears_it(leader: LeaderWithWorkers) -> None:
    await leader.run("bad", *"abcde", ok=False)
    reported: list[tuple[str, str]] = []
    successor = leader.successor(on_trouble=lambda node, why: reported.append((node, why)))
    leader.dispatcher.end_term()
    await successor.begin_term()
    assert reported == [("bad", WHY)]
    assert leader.reported == [("bad", WHY), ("bad", "")]
    successor.end_term()


async def test_failures_from_an_earlier_term_do_not_count(leader: LeaderWithWorkers) -> None:
    """Jobs may have succeeded on the node in the meantime, under another leader."""
    for job in "abcde":
        leader.give(job, "bad")
        leader.end(job, "bad", ok=False)
    await asyncio.sleep(0)  # the fifth failure is received but not acted on yet
    leader.dispatcher.end_term()
    await leader.dispatcher.begin_term()
    leader.add_workers("bad", "good", "n3")
    await leader.run("good", "g3", ok=True)
    await leader.run("bad", "f", ok=False)
    assert leader.dispatcher.maintenance.marks == {}
