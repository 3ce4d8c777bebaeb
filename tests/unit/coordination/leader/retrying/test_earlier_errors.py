"""A claim says which earlier attempts ended with the program's own error."""

from __future__ import annotations

from coordination.queue.failed_attempts import FailedAttempt
from tests.unit.coordination.leader.retrying.test_repetitions import job  # noqa: F401 - a fixture
from tests.unit.coordination.queue.test_files_of_jobs import A
from tests.unit.coordination.queue.test_snapshot_ranking import state


async def test_claim_lists_errors_but_not_interruptions(job):  # noqa: F811
    job.add(max_attempts=3)
    await job.run(saves=[state(A, 1)], cause="preempted")
    await job.run()
    spec, _ = await job.run()
    assert [spec.failed_attempt(n) for n in (1, 2)] == [None, FailedAttempt(2, "boom")]
    await job.run()
    job.retry()
    spec, _ = await job.run()
    assert [spec.failed_attempt(n).is_retried_by_hand for n in (2, 3, 4)] == [True] * 3
