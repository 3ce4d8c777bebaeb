"""Saved work shortens the wait for a silent node, renews a job's attempts, and skips its backoff."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.causes import not_counted
from coordination.job_warnings import HUB_CACHE_MISS, SAVE_INTERRUPTED, UNPARSED_UUID
from coordination.jobs import outcome
from coordination.jobs.kinds import Kind, Kinds
from coordination.leader.files.holders import FilesReport
from coordination.leader.retrying.retry_decision import MAX_CRASHES, WORTH_A_RETRY_MS
from coordination.leader.submitting.submission import Submission
from coordination.leader.term.rounds import WorkerCapacity, for_worker
from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import Snapshot
from coordination.reads.specs import SpecInQueue, body_of
from coordination.scheduling.fit import GpuOffer, Offer
from p2p.cli.output.jobs import _attempts, why
from p2p.loops.job_reaper import JobReaperLoop
from tests.unit.coordination.leader.harness import LeaderWithWorkers
from tests.unit.coordination.leader.test_new_leader import LEASE

HOUR = 3_600_000
ROOT = "a" * 64
KINDS = Kinds({"twice": Kind(max_attempts=2)}, {})
RUN = {"restart_crashes": True}
RESUMING_RUN = RUN | {"resume_with": ["--resume", "out/last.pt"], "outputs": ["out"], "cwd": "/project"}
RUN_OF_0_6 = RUN | {"no_retry_exit_codes": ["1-125", 127, 143]}


def job_of(**body: Any) -> c.NewJob:
    submission = Submission(KINDS, 0, batch=False)
    submission.add({"command": ["train"], **body})
    return submission.finish()[0][0]._replace(id="a")


class Leader(LeaderWithWorkers):
    """Has one job, "a"."""

    def add(self, **body: Any) -> None:
        self.apply(c.Submit(self.clock.now, (job_of(**body),), "", ""))
        self.seqs["a"] = 1

    async def start(self, *workers: str) -> None:
        self.apply(c.Wake(self.clock.now, 1))
        self.give("a", *workers)
        for worker in workers:
            self.apply(c.Begin(self.clock.now, worker, (c.Began("a", self.attempts["a"], self.clock.now),)))
            self.dispatcher.note_contact(worker)
        await asyncio.sleep(0)

    def save(self, after_ms: int = 1, **more: Any) -> None:
        packed = Snapshot(Outputs(ROOT, 1, 1), resumes=True, saved_after_ms=after_ms, **more).packed()
        self.apply(c.KeepSnapshots(self.clock.now, (c.JobSnapshot("a", self.attempts["a"], 0, (packed,)),)))

    async def fail(
        self, cause: str = "exit", code: int | None = 1, error: str = "boom", warning: Any = None, ran_ms: int = 60_000
    ) -> Any:
        done = c.AttemptDone(
            "a", self.attempts["a"], "n1", False, None, error, code, True, self.clock.now - ran_ms, cause
        )
        done = done.with_warning(warning) if warning else done
        assert await self.dispatcher.results.finish((done,)) == [None]
        await asyncio.sleep(0)
        return self.reader.job("a")

    async def lapse(self) -> Any:
        self.clock.advance(LEASE)
        await JobReaperLoop(self.dispatcher).turn()
        return self.reader.job("a")


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[Leader]:
    leader = Leader(str(tmp_path / "state.db"))
    await leader.dispatcher.begin_term()
    yield leader
    leader.close()


@pytest.mark.parametrize(
    ("case", "state"),
    [("fresh", "pending"), ("checkpoint.json", "pending"), ("old", "running"), ("only logs", "running"),
     ("no copy", "running"), ("started over", "running"), ("lost_after", "running")],
)  # fmt: skip
async def test_patience_follows_the_work_at_risk(leader: Leader, case: str, state: str) -> None:
    """The leader is new, and knows only what the queue has."""
    leader.add(**({"lost_after_seconds": 300} if case == "lost_after" else {}))
    await leader.start("n1")
    await leader.fail("drained")
    await leader.start("n1")
    leader.clock.advance(HOUR)
    if case == "checkpoint.json":
        await leader.dispatcher.heartbeats.keep_checkpoints("n1", (c.Began("a", 2, 1, b"{}"),))
    else:
        leader.save({"old": 1_000, "only logs": 0}.get(case, HOUR - 1_000))
    if case == "started over":
        leader.apply(c.KeepResumeChecks(leader.clock.now, (c.ResumeCheck("a", 2, False, "'last.pt'", "", 1, ""),)))
    await leader.dispatcher.begin_term()
    leader.dispatcher.files.report(FilesReport("n1" if case == "no copy" else "n2", "", 1, (ROOT,), whole=True))
    assert (await leader.lapse())["state"] == state


async def test_reaper_wakes_when_a_lease_lapses(leader: Leader) -> None:
    leader.add()
    await leader.start("n1")
    leader.clock.advance(LEASE - 1)
    reaper, poked = JobReaperLoop(leader.dispatcher), asyncio.Event()
    reaper.poke = poked.set
    await reaper.turn()
    await poked.wait()


async def test_loss_after_new_work_renews_the_attempts(leader: Leader) -> None:
    leader.add()
    counts = []
    for saves in (False, False, True, False, False, False):
        await leader.start("n1")
        if saves:
            leader.save()
        record = await leader.lapse()
        counts.append((record["failed_attempts"], record["state"]))
        assert record["placement_hints"] == {"last_resort": ["n1"]}
        assert ("no attempt is used up" in why(record, 0)) == saves
    assert counts == [(n, "pending") for n in (1, 2, 0, 1, 2)] + [(3, "failed")]
    assert record["error"].endswith("its 3 attempts, not counting those that saved their work)")
    assert _attempts(record) == "6"


@pytest.mark.parametrize(
    ("body", "ending", "expected"),
    [
        ({}, ("gpu_failed", -9), ("pending", 0)),
        ({}, ("exit", 1), ("pending", 1)),
        ({"max_attempts": 3}, ("machine_restarted", None), ("pending", 1)),
        ({"kind": "twice"}, ("machine_restarted", None), ("pending", 1)),
        ({"retry_backoff_seconds": 10}, ("machine_restarted", None), ("waiting", 0)),
        (RUN, ("exit", 1), ("pending", 0)),
        (RUN, ("exit", -11), ("pending", 0)),
        (RUN, ("hung", -9), ("pending", 0)),
        (RUN, ("timeout", -15), ("failed", 1)),
        (RUN, ("exit", 1, "exit code 1: Traceback\nNameError: name 'plt' is not defined"), ("pending", 0)),
        (RUN_OF_0_6, ("exit", 1), ("pending", 0)),
        (RUN_OF_0_6, ("timeout", -15), ("failed", 1)),
        ({**RUN, "no_retry_exit_codes": [3]}, ("exit", 3), ("failed", 1)),
    ],
)
async def test_failure_after_new_work(leader: Leader, body: dict[str, Any], ending: Any, expected: Any) -> None:
    leader.add(**body)
    await leader.start("n1")
    leader.save(has_advanced=True)
    record = await leader.fail(*ending)
    assert (record["state"], record["failed_attempts"]) == expected
    assert "avoid" not in record["placement_hints"]


@pytest.mark.parametrize(
    ("body", "code", "ran_ms", "has_changed", "attempts"),
    [
        *((RUN, code, 1, False, 1) for code in (1, 126, 127, 128, 200, 255)),
        *((RUN, code, 1, False, 3) for code in (-9, -11, 137)),
        *((body, 1, WORTH_A_RETRY_MS - 1, True, 1) for body in (RUN, RUN_OF_0_6)),
        *((body, 1, WORTH_A_RETRY_MS, True, 3) for body in (RUN, RUN_OF_0_6)),
        (RUN, 1, HOUR, False, 1),
        (RESUMING_RUN, 1, 1, False, 3),
        (RUN | {"max_attempts": 2}, 1, 1, False, 2),
        (RUN | {"kind": "twice"}, 1, 1, False, 2),
    ],
)
async def test_run_repeats_an_error_only_with_resume_with_or_after_long_work(
    leader: Leader, body: dict[str, Any], code: int, ran_ms: int, has_changed: bool, attempts: int
) -> None:
    leader.add(**body, retry_backoff_seconds=0)
    for attempt in range(1, attempts + 1):
        await leader.start("n1")
        leader.save(0, has_changed=has_changed)
        record = await leader.fail(code=code, ran_ms=ran_ms)
        assert (record["state"] == "failed") == (attempt == attempts)


async def test_run_time_is_the_nodes_and_not_the_time_until_the_result_arrives(leader: Leader) -> None:
    leader.add(**RUN)
    await leader.start("n1")
    leader.save()
    done = c.AttemptDone("a", 1, "n1", False, None, "boom", 1, True, leader.clock.now - HOUR, "exit")
    await leader.dispatcher.results.finish((done._replace(details={"warnings": [], "ran_ms": 5}),))
    record = leader.reader.job("a")
    assert [ending["fields"]["rule"] for ending in record["not_retried"]] == ["own_error"]
    assert outcome.cause(record).endswith("failed within 30 s; --max-attempts N retries any failure)")
    assert outcome.cause(outcome.without_listed_exit_code(record)) == "boom"


@pytest.mark.parametrize(("has_files", "states"), [(True, ["pending", "failed"]), (False, ["failed"])])
async def test_early_error_with_the_files_of_an_interrupted_attempt_is_repeated_once(
    leader: Leader, has_files: bool, states: list[str]
) -> None:
    leader.add(**RUN, retry_backoff_seconds=0)
    await leader.start("n1")
    leader.save(0, has_changed=has_files)
    await leader.fail("drained")
    for state in states:
        await leader.start("n1")
        record = await leader.fail(ran_ms=1)
        assert record["state"] == state
    assert ("stale lock" in outcome.cause(outcome.without_listed_exit_code(record))) == has_files


async def test_memory_kill_is_retried_after_a_checkpoint_json_that_a_heartbeat_delivered(leader: Leader) -> None:
    leader.add()
    await leader.start("n1")
    await leader.dispatcher.heartbeats.keep_checkpoints("n1", (c.Began("a", 1, 1, b"{}"),))
    done = c.AttemptDone("a", 1, "n1", False, None, "killed", -9, True, leader.clock.now, "memory_limit")
    await leader.dispatcher.results.finish((done._replace(checkpoint=b"{}"),))
    assert leader.reader.job("a")["state"] == "pending"


async def test_crash_renews_the_attempts_only_if_the_attempt_has_advanced(leader: Leader) -> None:
    """The resume check chooses files by their names, so it decides nothing."""
    leader.add(**RUN)
    for attempt, (has_advanced, failures) in enumerate([(False, 1), (True, 0), (False, 1), (False, 2), (False, 3)], 1):
        await leader.start("n1")
        leader.save(has_advanced=has_advanced)
        check = c.ResumeCheck("a", attempt, False, "'last.pt'", "", 1, "")
        leader.apply(c.KeepResumeChecks(leader.clock.now, (check,)))
        record = await leader.fail()
        assert (record["failed_attempts"], record["state"]) == (failures, "failed" if failures == 3 else "pending")


@pytest.mark.parametrize(
    ("has_advanced", "ran_ms", "last"), [(False, 1, [1, 2, 3]), (True, 1, [0]), (False, HOUR, [0])]
)
async def test_job_that_keeps_losing_machines_early_must_advance(
    leader: Leader, has_advanced: bool, ran_ms: int, last: list[int]
) -> None:
    leader.add()
    for failures in [*[0] * 10, *last]:
        await leader.start("n1")
        leader.save(has_advanced=has_advanced)
        record = await leader.fail("machine_restarted", None, ran_ms=ran_ms)
        assert record["failed_attempts"] == failures


async def test_job_that_saves_and_crashes_forever_fails_and_is_not_blamed_on_its_node(leader: Leader) -> None:
    leader.add(**RUN)
    for _ in range(MAX_CRASHES):
        await leader.start("n1")
        leader.save(has_advanced=True)
        record = await leader.fail()
    assert record["state"] == "failed" and "it crashed 20 times within an hour" in record["error"]
    assert leader.dispatcher.maintenance._failing.failed_last("n1", 1) == []


async def test_preemption_after_new_work_restarts_the_count(leader: Leader) -> None:
    leader.add()
    await leader.start("n1")
    await leader.lapse()
    await leader.start("n1")
    leader.save()
    assert (await leader.fail("drained"))["failed_attempts"] == 0


@pytest.mark.parametrize(("responds", "expected"), [(False, ("retry: member_lost", 0)), (True, ("retry: exit", 1))])
async def test_gang_member_that_fails_before_the_loss_of_another_shows(
    leader: Leader, responds: bool, expected: Any
) -> None:
    leader.add(nodes=2)
    await leader.start("n1", "n2")
    leader.save()
    assert await fail_before_the_other_responds(leader, responds) == expected


@pytest.mark.parametrize(("responds", "reason"), [(False, "retry: member_lost"), (True, "exit: code 1 is not retried")])
async def test_error_in_a_gang_of_run_is_final_unless_a_member_was_lost(
    leader: Leader, responds: bool, reason: str
) -> None:
    leader.add(**RUN, nodes=2)
    await leader.start("n1", "n2")
    assert await fail_before_the_other_responds(leader, responds) == (reason, 1)


async def fail_before_the_other_responds(leader: Leader, responds: bool) -> tuple[str, int]:
    leader.clock.advance(1)
    nudged = asyncio.Event()
    leader.dispatcher.rounds.nudge = lambda worker: nudged.set()
    failing = asyncio.create_task(leader.fail())
    await nudged.wait()
    leader.clock.advance(LEASE // 2)
    if responds:
        leader.dispatcher.note_contact("n2")
    record = await failing
    return record["reason"], record["failed_attempts"]


@pytest.mark.parametrize(("failed", "expected"), [("G1", ("retry: gpu_failed", 0)), ("G2", ("retry: exit", 1))])
async def test_gang_member_that_fails_before_the_gpu_fault_of_another_shows(
    leader: Leader, failed: str, expected: Any
) -> None:
    """The gang has G1 on n2. A heartbeat says nothing about GPUs, so the result waits for the next claim."""

    def claim(failed: str = "") -> None:
        gpus = tuple(GpuOffer(uuid=uuid, healthy=uuid != failed) for uuid in ("G1", "G2"))
        leader.dispatcher.placement.update_capacity(WorkerCapacity(Offer(node="n2", gpus=gpus), None, 1))

    def nudge(worker: str) -> None:
        leader.dispatcher.note_contact(worker)
        asyncio.get_running_loop().call_soon(claim, failed)

    leader.add(nodes=2)
    leader.apply(c.ClaimGang(leader.clock.now, 1, (c.Place("n1", '["G0"]'), c.Place("n2", '["G1"]'))))
    leader.attempts["a"] = 1
    leader.dispatcher.end_term()
    await leader.dispatcher.begin_term()  # the planner learns of the attempt
    claim()
    leader.save()
    leader.dispatcher.rounds.nudge = nudge
    record = await leader.fail()
    assert (record["reason"], record["failed_attempts"]) == expected


async def test_job_that_was_stored_without_its_choices_keeps_its_limit_and_backoff(leader: Leader) -> None:
    leader.submit("a", max_attempts=3, backoff_ms=10_000)
    await leader.start("n1")
    leader.save()
    record = await leader.lapse()
    assert (record["state"], record["failed_attempts"]) == ("waiting", 1)


@pytest.mark.parametrize("body", [{}, {"max_attempts": 3}, {"retry_backoff_seconds": 10}, {"kind": "twice"}])
def test_rerun_keeps_what_was_given(body: dict[str, Any]) -> None:
    again = job_of(**body_of(SpecInQueue(job_of(**body), None, {}), KINDS))
    assert json.loads(again.spec)["given"] == json.loads(job_of(**body).spec)["given"]


@pytest.mark.parametrize(("lacks", "state", "hints"), [(False, "pending", {}), (True, "waiting", {"avoid": ["n1"]})])
async def test_job_that_needs_indexes_is_retried_immediately_on_a_node_that_has_them(
    leader: Leader, lacks: bool, state: str, hints: dict[str, Any]
) -> None:
    leader.add()
    await leader.start("n1")
    record = await leader.fail(warning=UNPARSED_UUID("it needs indexes", node_lacks_indexes=lacks))
    assert (record["reason"], record["state"], record["placement_hints"] or {}) == ("retry: gpu_uuids", state, hints)


@pytest.mark.parametrize(
    ("body", "causes", "own_caches"),
    [
        (RUN, ["exit"] * 2, [False, True]),
        (RUN, ["exit", "drained", "exit"], [False, True, True]),
        ({}, ["exit"] * 4, [False, True, False, False]),
    ],
    ids=["run", "interrupted", "later attempts get the variable again"],
)
async def test_miss_in_the_hub_cache_is_repeated_once_without_using_an_attempt(
    leader: Leader, body: dict[str, Any], causes: list[str], own_caches: list[bool]
) -> None:
    leader.add(**body, retry_backoff_seconds=0)
    warning = HUB_CACHE_MISS("a file is missing")
    for cause, has_own_cache in zip(causes, own_caches, strict=True):
        (job,) = leader.apply(c.Claim(leader.clock.now, "n1", (c.Pick(1, None),)))
        assert for_worker(job, ()).get("own_hub_cache", False) == has_own_cache
        done = c.AttemptDone("a", job.attempt, "n1", False, None, f"boom; {warning['message']}", 1, True, 1, cause)
        if not has_own_cache:
            done = done._replace(details={"warnings": [warning]})
        assert await leader.dispatcher.results.finish((done,)) == [None]
    record = leader.reader.job("a")
    assert (record["state"], record["uncounted_attempts"]) == ("failed", [1])
    assert "saved" not in record["error"] + not_counted(record, 1)


@pytest.mark.parametrize(("body", "attempts"), [(RUN, 3), ({"no_retry_exit_codes": [1]}, 1), ({"max_attempts": 1}, 1)])
async def test_failure_at_a_disk_quota_is_retried_unless_the_user_forbids_it(
    leader: Leader, body: dict[str, Any], attempts: int
) -> None:
    leader.add(**body, retry_backoff_seconds=0)
    for attempt in range(1, attempts + 1):
        await leader.start("n1")
        record = await leader.fail("disk_quota")
        assert (record["state"] == "failed") == (attempt == attempts)


async def test_warning_about_an_interrupted_save_lasts_until_the_next_attempt_saves(leader: Leader) -> None:
    leader.add()
    await leader.start("n1")
    leader.save()
    await leader.fail(warning=SAVE_INTERRUPTED("last.pt was open"))
    await leader.start("n1")
    assert outcome.warnings(leader.reader.job("a")) == [f"{SAVE_INTERRUPTED.prefix}last.pt was open"]
    leader.save()
    assert outcome.warnings(leader.reader.job("a")) == []
