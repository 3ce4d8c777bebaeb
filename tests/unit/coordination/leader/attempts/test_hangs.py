"""How the leader responds to the hangs that workers suspect."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination import causes
from coordination.alert_catalogue import as_alerts
from coordination.job_warnings import MAY_HANG, messages
from coordination.leader.attempts.hangs import FRESH_MS, HangAnswer
from coordination.leader.monitoring import snapshot_warnings
from coordination.leader.monitoring.work_alerts import work_alerts
from coordination.leader.retrying.retry_decision import MAX_CRASHES
from coordination.leader.term.leases import HangReport
from coordination.queue import commands as c
from coordination.reads import notifications
from p2p.cli.follow import WarningNotice
from tests.unit.coordination.leader.harness import LeaderWithWorkers

SPINS = "it spins"
RUN = {"on_hang": "restart", "restart_crashes": True, "given": []}


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[LeaderWithWorkers]:
    leader = LeaderWithWorkers(str(tmp_path / "state.db"))
    await leader.dispatcher.begin_term()
    yield leader
    leader.close()


async def start(leader: LeaderWithWorkers, *workers: str, max_attempts: int = 20, **fields: Any) -> None:
    if "a" not in leader.seqs:
        spec = json.dumps({"command": ["train"], **fields}, separators=(",", ":")).encode()
        leader.submit("a", spec=spec, max_attempts=max_attempts, requires=f'{{"cpus":1,"nodes":{len(workers)}}}')
    leader.give("a", *workers)
    await asyncio.sleep(0)


async def report(leader: LeaderWithWorkers, worker: str, evidence: str = SPINS, **changes: Any) -> HangAnswer:
    said = HangReport("a", leader.attempts["a"], 0, 63.0, 63.0, 2.0, "step 5", evidence)._replace(**changes)
    return (await leader.dispatcher.hangs.receive(worker, [said]))[0]


async def finish(leader: LeaderWithWorkers, worker: str, cause: str = causes.HUNG) -> Any:
    done = c.AttemptDone("a", leader.attempts["a"], worker, False, None, "killed", -9, True, 1, cause)
    assert await leader.dispatcher.results.finish((done,)) == [None]
    await asyncio.sleep(0)
    return leader.reader.job("a")


def save(leader: LeaderWithWorkers) -> None:
    """Gives the current attempt new work."""
    attempt = leader.attempts["a"]
    began = c.Began("a", attempt, 1, b'{"step":%d}' % attempt)
    leader.apply(c.Begin(leader.clock.now, "n1", (began,), dated=True))


def warnings(leader: LeaderWithWorkers) -> list[str]:
    return messages(snapshot_warnings.of_job(leader.dispatcher.leases, "a"))


@pytest.mark.parametrize(
    ("fields", "doubt", "because"),
    [
        ({"on_hang": "warn"}, "", "it has --on-hang warn"),
        ({"on_hang": "resume"}, "", "it has no snapshot to resume from"),
        ({"on_hang": "restart", "max_attempts": 1}, "", "it has no attempt left"),
        ({"on_hang": "restart"}, "it waits for a timer", "it waits for a timer"),
    ],
)
async def test_warning_says_why_there_is_no_restart_until_the_job_continues(
    leader: LeaderWithWorkers, fields: dict[str, Any], doubt: str, because: str
) -> None:
    await start(leader, "n1", **fields)
    assert not (await report(leader, "n1", doubt=doubt)).restart
    warning = f"it may be hung: no progress for 63 s: it spins. It is not restarted, because {because}"
    assert warnings(leader) == [warning]
    assert warning in as_alerts(work_alerts([], [], workers=1, hung=leader.dispatcher.leases.suspected()))["hung_jobs"]
    await report(leader, "n1", "")
    assert warnings(leader) == []


async def test_job_with_saved_work_resumes(leader: LeaderWithWorkers) -> None:
    await start(leader, "n1", on_hang="resume")
    leader.apply(c.Begin(leader.clock.now, "n1", (c.Began("a", 1, 1, b'{"step":4}'),)))
    assert (await report(leader, "n1")).restart == "no progress for 63 s: it spins"
    hang = causes.hang_in((await finish(leader, "n1"))["reason"])
    assert hang is not None and hang.silent_seconds == 63
    assert causes.in_words(f"retry: {causes.hung(hang)}") == "it hung: no progress for 63 s, will retry"


async def test_hang_after_new_work_does_not_count_under_run(leader: LeaderWithWorkers) -> None:
    await start(leader, "n1", on_hang="resume", restart_crashes=True, given=[])
    assert not (await report(leader, "n1")).restart
    leader.clock.advance(1_000)
    leader.apply(c.Begin(leader.clock.now, "n1", (c.Began("a", 1, 1, b'{"step":4}'),), dated=True))
    assert (await report(leader, "n1")).restart
    record = await finish(leader, "n1")
    assert (record["state"], record["failed_attempts"]) == ("pending", 0) and causes.hang_in(record["reason"])


async def test_job_that_was_restarted_twice_at_one_point_is_left_alone_there(leader: LeaderWithWorkers) -> None:
    for worker in ("n1", "n2"):
        await start(leader, worker, on_hang="restart")
        assert (await report(leader, worker)).restart
        await finish(leader, worker)
    await leader.dispatcher.begin_term()
    await start(leader, "n3")
    assert not (await report(leader, "n3")).restart
    assert warnings(leader)[0].endswith("it was restarted at the same point twice")
    assert (await report(leader, "n3", point="step 900")).restart


async def start_last_attempt_of_run(leader: LeaderWithWorkers) -> None:
    for _ in range(2):
        await start(leader, "n1", max_attempts=3, **RUN)
        await finish(leader, "n1", "machine_restarted")
    await start(leader, "n1")


async def test_last_attempt_is_restarted_once_it_has_saved_new_work(leader: LeaderWithWorkers) -> None:
    await start_last_attempt_of_run(leader)
    assert not (await report(leader, "n1")).restart
    save(leader)
    assert (await report(leader, "n1")).restart
    record = await finish(leader, "n1")
    assert (record["state"], record["failed_attempts"]) == ("pending", 0)


async def test_restart_is_followed_by_an_attempt_whatever_the_worker_reports_later(leader: LeaderWithWorkers) -> None:
    await start_last_attempt_of_run(leader)
    save(leader)
    assert (await report(leader, "n1")).restart
    assert (await finish(leader, "n1", "timeout"))["state"] == "pending"


async def test_job_at_the_crash_limit_is_not_killed(leader: LeaderWithWorkers) -> None:
    for _ in range(MAX_CRASHES - 1):
        await start(leader, "n1", **RUN)
        save(leader)
        await finish(leader, "n1", "exit")
    await start(leader, "n1")
    save(leader)
    assert not (await report(leader, "n1")).restart
    assert "it crashed 20 times within an hour" in warnings(leader)[0]


async def test_hung_service_is_restarted(leader: LeaderWithWorkers) -> None:
    await start(leader, "n1", max_attempts=0, on_hang="restart")
    assert (await report(leader, "n1")).restart


@pytest.mark.parametrize("fields", [RUN, {"on_hang": "restart"}], ids=["run", "submit"])
async def test_new_work_makes_a_new_point_whatever_the_job_printed(
    leader: LeaderWithWorkers, fields: dict[str, Any]
) -> None:
    for saves in (False, False, True, True, True, False, False):
        await start(leader, "n1", **fields)
        if saves:
            save(leader)
        assert (await report(leader, "n1")).restart
        await finish(leader, "n1")
    await start(leader, "n1")
    assert not (await report(leader, "n1")).restart


async def test_next_attempt_learns_the_longest_silence(leader: LeaderWithWorkers) -> None:
    await start(leader, "n1")
    await report(leader, "n1", "", longest_seconds=500.0)
    await finish(leader, "n1", "exit")
    await start(leader, "n2")
    assert (await report(leader, "n2", "")).longest_seconds == 500


async def test_gang_is_restarted_only_if_all_members_are_reachable_and_stuck(leader: LeaderWithWorkers) -> None:
    await start(leader, "n1", "n2", on_hang="restart")
    assert (await report(leader, "n1", in_collective=True)).is_incomplete
    assert await report(leader, "n2", "", rank=1, progress_age_seconds=None) == HangAnswer(False, 63.0, 2.0)
    leader.clock.advance(FRESH_MS)
    assert (await report(leader, "n2", rank=1)).is_incomplete and not warnings(leader)
    evidence = (await report(leader, "n1", in_collective=True)).restart
    assert "rank 1 on n2 is not in the collective" in evidence
    record = await finish(leader, "n2", "exit")  # it crashed when rank 0 was killed
    assert causes.hang_in(record["reason"]) and evidence in record["error"]
    assert (await report(leader, "n2", rank=1)).restart, "the order outlasts the lease"


async def test_warning_and_restart_are_each_notified_once(leader: LeaderWithWorkers) -> None:
    await start(leader, "n1", on_hang="restart", notify=["fail"])
    for evidence in (SPINS, "", SPINS):
        await report(leader, "n1", evidence, doubt="it waits for a timer")
    await report(leader, "n1")
    texts = [notifications.summary(notification) for notification in leader.reader.notifications.pending((0, 0, 0), 10)]
    assert [text.partition("it spins. ")[2] for text in texts] == [
        "It is not restarted, because it waits for a timer",
        "It is being restarted",
    ]


def test_follower_prints_each_suspicion_and_its_withdrawal_once() -> None:
    said: list[str] = []
    notice = WarningNotice(said.append)
    for seconds in (60, 65, None, 70):
        warned = [MAY_HANG(f"{seconds} s")] * bool(seconds)
        notice.update({"id": "a", "state": "running", "attempt": 1, "warning_details": warned})
    notice.update({"id": "a", "state": "running", "attempt": 2, "warning_details": []})  # it was restarted
    assert said == [
        "warning: a: it may be hung: 60 s",
        "a continues, and is no longer suspected to hang",
        "warning: a: it may be hung: 70 s",
    ]
