"""A restored attempt that fails before it saves is followed by one from the other snapshot."""

from __future__ import annotations

import asyncio

import pytest

from coordination.leader.retrying.retry_decision import LONG_MS
from coordination.leader.snapshots.offers import MIX_AFTER_MS, MIX_OVERDUE_MS, CandidateSnapshot, OfferedSnapshots
from coordination.queue import commands as c
from coordination.queue.tables.snapshots import FAILED, SnapshotTable
from tests.unit.coordination.leader.retrying.test_rulings import RESUMING_RUN, RUN, Leader
from tests.unit.coordination.leader.test_new_leader import leading
from tests.unit.coordination.queue.test_files_of_jobs import A, B, C, D
from tests.unit.coordination.queue.test_snapshot_ranking import DOUBT, NO_STATE, OVERDUE, keeping, state


class Training(Leader):
    @property
    def restores(self):
        snapshots = SnapshotTable(self.reader._execute).to_restore(1, has_checkpoint=False)
        return [snapshot.members[0].whole.root for snapshot in snapshots]

    async def attempt(self, *snapshots, cause="exit", code=1, error="boom", ran_ms=1):
        """Returns the job's state after a failed attempt, and the tree for the next one."""
        await self.start("n1")
        for snapshot in snapshots:
            await self.offer(0, 1, CandidateSnapshot(1, snapshot, 0, 0, 0))
        started_ms = self.clock.now - ran_ms
        done = c.AttemptDone("a", self.attempts["a"], "n1", False, None, error, code, True, started_ms, cause)
        await self.dispatcher.results.finish((done,))
        await asyncio.sleep(0)
        return self.reader.job("a")["state"], next(iter(self.restores), None)

    async def offer(self, rank, nodes, *candidates, ended=False, is_copying=False):
        offer = OfferedSnapshots("a", self.attempts["a"], rank, nodes, ended, candidates, is_copying)
        await self.dispatcher.snapshots.offer([offer])

    def add(self, **body):
        super().add(retry_backoff_seconds=0, **body)

    def retry(self):
        self.apply(c.Retry(self.clock.now, "a"))


@pytest.fixture
async def job(tmp_path):
    async with leading(Training(str(tmp_path / "state.db"))) as leader:
        yield leader


async def test_newest_state_ranks_first_again_if_the_fallback_fails_too(job):
    job.add(**RUN)
    assert await job.attempt(state(A, 1), state(B, 2), code=-9) == ("pending", B)
    assert await job.attempt(state(C, 0)) == ("pending", A)
    job.apply(keeping(job.clock.now, 2, state(B, 0, ending=FAILED)))  # late, as from a gang
    assert job.restores == [A, C]
    assert await job.attempt(state(D, 0)) == ("failed", C)
    (warning,) = job.reader.job("a")["warning_details"]
    assert warning["code"] == "older_snapshot" and "fetch --attempt 2" in warning["message"]


async def test_bug_gets_one_fallback_until_a_manual_retry(job):
    job.add(max_attempts=4)
    await job.attempt(state(A, 1), state(B, 2))
    await job.attempt()
    assert await job.attempt(state(C, 1)) == ("pending", C)
    assert await job.attempt() == ("failed", C)
    job.retry()
    assert await job.attempt() == ("pending", A)


async def test_job_that_has_resumed_since_may_fall_back_again(job):
    job.add(**RESUMING_RUN)
    for saves in ([state(A, 1), state(B, 2)], [], *([state(root, 1, has_advanced=True)] for root in (C, D))):
        await job.attempt(*saves)
    assert await job.attempt() == ("pending", C)


@pytest.mark.parametrize("limit", [{"max_attempts": 1}, {"no_retry_exit_codes": [1]}])
async def test_limit_of_the_user_holds_and_a_retry_gets_the_other_snapshot(job, limit):
    job.add(**limit)
    assert await job.attempt(state(A, 1), state(B, 2)) == ("failed", B)
    assert job.reader.files.needed([A, B]) == {A, B}
    job.retry()
    assert await job.attempt() == ("failed", A)


@pytest.mark.parametrize(("fields", "expected"), [({}, ("pending", C)), (DOUBT, ("pending", None))])
async def test_only_a_doubtful_state_falls_back_to_the_upload(job, fields, expected):
    job.add(**RUN)
    await job.attempt(state(A, 0, **NO_STATE), state(B, 1, **fields), code=-9)
    assert await job.attempt(state(C, 0)) == expected


async def test_other_failures_keep_the_snapshot(job):
    job.add(max_attempts=20)
    await job.attempt(state(A, 1), state(B, 2))
    causes = [{"cause": cause} for cause in ("machine_restarted", "preempted", "cuda_oom")]
    no_module = {"error": "exit code 1: Traceback\nModuleNotFoundError: No module named 'torch'"}
    for failure in [*causes, {"code": -9}, {"ran_ms": LONG_MS}]:
        assert await job.attempt(**failure) == ("pending", B), failure
    assert await job.attempt(state(C, 1, **DOUBT)) == ("pending", B)
    assert (await job.attempt(**no_module))[1] == B


@pytest.mark.parametrize(
    ("snapshot", "expected"),
    [(state(A, 0), "failed"), (state(A, 1), "pending"), (state(A, 0, has_changed=True), "pending")],
    ids=["only the upload", "saved work", "any changed file"],
)
async def test_memory_limit_is_retried_only_after_a_change(job, snapshot, expected):
    job.add()
    assert await job.attempt(snapshot, cause="memory_limit", code=-9) == (expected, A)


async def test_overdue_save_falls_back_to_the_undoubted_one_and_not_to_its_later_half(job):
    job.add(**RESUMING_RUN)
    assert await job.attempt(state(A, 1), state(B, 2, **OVERDUE), state(C, 3, ending=FAILED, **DOUBT)) == ("pending", B)
    assert await job.attempt() == ("pending", A)


async def test_undoubted_moment_of_a_gang_is_recorded_before_a_later_doubtful_one(job):
    job.add()
    await job.start("n1")
    candidates = CandidateSnapshot(1, state(A, 1), 9, 9, 5), CandidateSnapshot(2, state(B, 2, **DOUBT), 1, 1, None)
    for rank in (0, 1, 0):
        await job.offer(rank, 2, *candidates, ended=True)
    assert job.restores == [A, B]


async def test_gang_that_exits_without_a_common_moment_keeps_its_only_state(job):
    job.add()
    await job.start("n1")
    await job.offer(0, 2, CandidateSnapshot(1, state(A, 1), 9, 9, 8), ended=True)
    await job.offer(1, 2, CandidateSnapshot(1, state(B, 1, **DOUBT), 5, 5, None), ended=True)
    assert job.restores == [A]


async def test_mixture_of_ranks_outranks_their_common_moment_only_when_it_is_overdue(job):
    async def offer_apart(after_ms, *, is_copying=False):
        job.clock.advance(after_ms)
        await job.offer(0, 2, CandidateSnapshot(2, state(B, 2), 9, 9, 8), is_copying=is_copying)
        await job.offer(1, 2, CandidateSnapshot(2, state(C, 2), 5, 5, 4))
        return job.restores

    job.add()
    await job.start("n1")
    for rank in (0, 1):
        await job.offer(rank, 2, CandidateSnapshot(1, state(A, 1), 9, 9, 0))
    assert await offer_apart(MIX_AFTER_MS) == [A]
    assert await offer_apart(MIX_AFTER_MS, is_copying=True) == [A]
    assert await offer_apart(100) == [A, B]
    assert await offer_apart(MIX_OVERDUE_MS) == [B, A]
