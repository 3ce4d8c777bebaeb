"""A failure that the node may have caused is repeated once without that cause."""

from __future__ import annotations

import pytest

from coordination import job_warnings
from coordination.causes import in_words, not_counted
from coordination.leader.term.leases import AttemptId
from coordination.leader.term.rounds import WorkerCapacity, for_worker
from coordination.queue import commands as c
from coordination.queue.retry import HUB_CACHE, LOG_FILES, PAUSE, REPETITIONS
from coordination.scheduling.fit import Offer
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.dispatcher_client import capacity_message, capacity_of
from tests.unit.coordination.leader.retrying.test_fallback import Training
from tests.unit.coordination.leader.retrying.test_rulings import RESUMING_RUN, RUN
from tests.unit.coordination.leader.test_new_leader import leading
from tests.unit.coordination.queue.test_files_of_jobs import A, B
from tests.unit.coordination.queue.test_snapshot_ranking import keeping, state

SLURM = '{"cpus":1.0,"features":["slurm"]}'


class Job(Training):
    async def run(self, *suspects, saves=(), cause="exit", code=1):
        """Fails an attempt. Returns what its worker has got, and the job's record."""
        (claimed,) = self.apply(c.Claim(self.clock.now, "n1", (c.Pick(1, None),)))
        for snapshot in saves:
            self.apply(keeping(self.clock.now, claimed.attempt, snapshot))
        details = {"warnings": [known.warning("a sign") for known in suspects]}
        done = c.AttemptDone("a", claimed.attempt, "n1", False, None, "boom", code, True, self.clock.now, cause)
        assert await self.dispatcher.results.finish((done._replace(details=details),)) == [None]
        return ClaimedSpec(for_worker(claimed, ())), self.reader.job("a")


@pytest.fixture
async def job(tmp_path):
    async with leading(Job(str(tmp_path / "state.db"))) as leader:
        yield leader


def test_worker_knows_the_fields_of_each_repetition():
    assert all(hasattr(ClaimedSpec, name) for known in REPETITIONS for name in known.fields)


@pytest.mark.parametrize(("cause", "code"), [("exit", 1), ("exit", -6), ("hung", -9)])
async def test_failure_after_a_pause_adds_one_attempt_and_ends_the_pauses(job, cause, code):
    job.add(max_attempts=3)
    await job.run()
    spec, record = await job.run(PAUSE, cause=cause, code=code)
    assert spec.may_be_paused and (record["reason"], record["failed_attempts"]) == ("retry: after_pause", 1)
    assert not_counted(record, 2) == " (no attempt is used up)"
    for expected in ("pending", "failed"):
        spec, record = await job.run(PAUSE)
        assert (spec.may_be_paused, record["state"]) == (False, expected)
    job.retry()
    assert not (await job.run())[0].may_be_paused


@pytest.mark.parametrize("others", [(), (LOG_FILES, PAUSE)], ids=["alone", "with other causes"])
async def test_hub_cache_miss_adds_one_attempt(job, others):
    job.add(max_attempts=3)
    _, record = await job.run(HUB_CACHE, *others)
    assert (record["reason"], record["failed_attempts"]) == ("retry: hub_cache_miss", 0)
    assert (await job.run())[0].own_hub_cache
    assert [(await job.run(HUB_CACHE))[1]["state"] for _ in range(2)] == ["pending", "failed"]


async def test_batch_script_is_not_repeated_for_a_hub_cache_miss(job):
    job.submit("a", requires=SLURM, max_attempts=3, no_retry="1-128,129-255")
    assert (await job.run(HUB_CACHE))[1]["state"] == "failed"


async def test_hub_cache_miss_keeps_the_node_and_the_snapshot(job):
    job.add(**RESUMING_RUN)
    await job.run(saves=[state(A, 1), state(B, 2)])
    _, record = await job.run(HUB_CACHE)
    assert record["state"] == "pending" and not (record["placement_hints"] or {}).get("avoid")
    assert job.restores[0] == B


async def test_each_cause_gets_its_own_repetition_under_run(job):
    job.add(**RUN, piped_logs=True)
    specs = [(await job.run(PAUSE, LOG_FILES))[0] for _ in range(3)]
    assert [(spec.piped_logs, spec.may_be_paused) for spec in specs] == [(True, True), (False, True), (False, False)]
    assert job.reader.job("a")["state"] == "failed"


@pytest.mark.parametrize("body", [{"max_attempts": 1}, {"no_retry_exit_codes": [1]}, {"interactive": True}])
async def test_job_that_must_not_run_twice_gets_only_the_warning(job, body):
    job.add(**body)
    _, record = await job.run(PAUSE)
    assert record["state"] == "failed" and any(map(job_warnings.AFTER_PAUSE.matches, record["warning_details"]))


@pytest.mark.parametrize("code", [1, -6])
async def test_batch_script_is_repeated_although_sbatch_lists_every_code(job, code):
    job.submit("a", requires=SLURM, max_attempts=3, no_retry="1-128,129-255")
    assert [(await job.run(PAUSE, code=code))[1]["state"] for _ in range(2)] == ["pending", "failed"]


@pytest.mark.parametrize(("cause", "code"), [("exit", -9), ("exit", 143), ("timeout", -15)])
async def test_kill_after_a_pause_is_not_repeated(job, cause, code):
    job.add()
    assert (await job.run(PAUSE, cause=cause, code=code))[1]["reason"] == f"retry: {cause}"


async def test_final_error_after_a_pause_gets_no_fallback_besides_its_repetition(job):
    job.add(**RUN)
    _, record = await job.run(PAUSE, saves=[state(A, 1), state(B, 2)])
    assert in_words(record["reason"]) == "it failed just after a pause for a snapshot, will retry"
    assert (await job.run())[1]["state"] == "failed" and job.restores[0] == B


async def test_repetition_keeps_the_snapshot_and_its_fallback(job):
    job.add(**RESUMING_RUN)
    await job.run(saves=[state(A, 1), state(B, 2)])
    await job.run(PAUSE)
    assert job.restores[0] == B
    await job.run()
    assert job.restores[0] == A


@pytest.mark.parametrize(("attempt", "reason"), [(1, "retry: after_pause"), (0, "retry: exit")])
async def test_gang_is_repeated_for_the_pause_of_another_rank(job, attempt, reason):
    job.add(nodes=2)
    await job.start("n1", "n2")
    capacity = WorkerCapacity(Offer(node="n2"), None, 1, just_paused=(AttemptId("a", attempt),))
    job.dispatcher.placement.update_capacity(capacity_of(capacity_message(capacity)))
    record = await job.fail()
    assert (record["reason"], "its rank on n2" in record["error"]) == (reason, bool(attempt))
