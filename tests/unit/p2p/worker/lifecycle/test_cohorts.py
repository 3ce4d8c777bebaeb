"""Which finished attempts wait for others, and for how long."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from p2p.system.tasks import cancel_all
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.attempt.phases import Phase
from p2p.worker.lifecycle import cohorts
from p2p.worker.lifecycle.cohorts import LEAST_WAIT_SECONDS, MEMBER_SECONDS, MOST_WAIT_SECONDS, SHORT_MS, Cohorts
from tests.unit.p2p.loops.test_worker_pull import Worker, ended


class Node:
    def __init__(self, *claims, **fields):
        self.cohorts = Cohorts()
        self.jobs = {}
        for names in claims:
            self.jobs |= {id: LocalJob(id=id, attempt=1, spec=ClaimedSpec(fields), directory="") for id in names}
            self.cohorts.add([self.jobs[id] for id in names], 0.0)

    def end(self, id, now=0.0, outputs=None, **report):
        self.jobs[id].phase = Phase.ENDED
        self.jobs[id].outcome.outputs = outputs
        self.cohorts.arrive(ended(id)._replace(**report), now)

    def held(self, now=0.0, unix_ms=0):
        return {id for id, _ in self.cohorts.held(now, unix_ms).keys}


@pytest.mark.parametrize(("array", "held"), [(None, set()), ({"id": "x"}, {"a"})])
def test_jobs_of_separate_claims_wait_for_each_other_only_in_an_array(array, held):
    node = Node("a", "b", array=array)
    node.end("a")
    assert node.held() == held


def test_stored_result_waits_until_the_others_are_stored():
    node = Node("ab")
    node.end("a", outputs=b"")
    node.end("b")
    assert node.held() == {"a"}
    node.jobs["b"].phase = Phase.STORING
    assert node.held() == {"a"}
    node.end("b", outputs=b"")
    assert not node.held()


@pytest.mark.parametrize("report", [{"exit_code": 1}, {"reason": "cancelled"}, {"ended_ms": 2 * SHORT_MS}])
def test_failed_or_longer_attempt_does_not_wait(report):
    node = Node("ab")
    node.end("a", **report)
    assert not node.held()


@pytest.mark.parametrize(("age", "seconds"), [(0, LEAST_WAIT_SECONDS), (0.1, 0.1), (1, MOST_WAIT_SECONDS)])
def test_all_are_released_when_the_first_has_waited_long_enough(age, seconds):
    node = Node("abc")
    node.end("a", age)
    node.end("b", age + seconds / 2)
    assert node.held(age + seconds * 0.9) == {"a", "b"}
    assert not node.held(age + seconds)


@pytest.mark.parametrize(("phase", "now"), [(Phase.RUNNING, 0), (Phase.PREPARING, MEMBER_SECONDS)])
def test_slow_member_is_not_waited_for(phase, now):
    node = Node("ab")
    node.jobs["b"].phase = phase
    node.end("a", now)
    assert not node.held(now, unix_ms=2 * SHORT_MS)


def job(id):
    return {"id": id, "attempt": 1, "command": ["true"], "requires": {}}


async def test_cohort_reports_its_results_and_its_capacity_once(tmp_path, monkeypatch):
    for name in ("LEAST_WAIT_SECONDS", "MOST_WAIT_SECONDS", "MEMBER_SECONDS"):
        monkeypatch.setattr(cohorts, name, 3600)
    monkeypatch.setattr("p2p.worker.to_leader.capacity.EXITS_SECONDS", 3600)
    worker = Worker(tmp_path)
    leader = worker.dispatcher
    task = asyncio.create_task(worker.loop.run())
    try:
        leader.claims.put_nowait(([job("a"), job("b")], []))
        await worker.until(lambda: leader.room and leader.room.max_jobs == 62)
        await worker.holds("other")
        await worker.until(lambda: leader.room.max_jobs == 61)
        worker.runner.report(ended("a"), ended("other"))
        assert leader.room.max_jobs == 61
        await worker.until(lambda: leader.finished)
        worker.runner.report(ended("b"))
        await worker.until(lambda: len(leader.finished) == 3)
    finally:
        await cancel_all([task])
    assert (leader.reports, leader.room.max_jobs) == ([1, 2], 64)


async def test_jobs_that_were_prepared_together_share_a_request_to_the_runner(tmp_path):
    worker = Worker(tmp_path)
    worker.runner.start = AsyncMock()
    jobs = [worker.loop.allocations.add(job(id)) for id in "abc"]
    for claimed in jobs:
        claimed.enter(Phase.PREPARING)
    await asyncio.gather(*(worker.loop._starter.on_prepared(claimed, None) for claimed in jobs))
    assert [len(list(call.args[0])) for call in worker.runner.start.call_args_list] == [3]
