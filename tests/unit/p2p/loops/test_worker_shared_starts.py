"""Jobs that are prepared together share a request to the runner, but not each other's fate."""

import asyncio
from unittest.mock import Mock

import pytest

from coordination.leader.term.leases import StopNotice
from p2p.worker.attempt.phases import Phase
from p2p.worker.hooks import AttemptHook
from tests.unit.p2p.loops.test_worker_pull import Worker


class FailsForB(AttemptHook):
    def variables(self, job):
        if job.id == "b":
            raise ValueError("no variables")
        return {}


@pytest.fixture
def worker(tmp_path):
    worker = Worker(tmp_path)
    worker.runner.start = Mock(wraps=worker.runner.start)
    return worker


def finish_preparing(worker, names):
    tasks = {}
    for name in names:
        job = worker.loop.allocations.add({"id": name, "attempt": 1, "command": ["true"], "requires": {}})
        job.enter(Phase.PREPARING)
        tasks[job.key] = asyncio.create_task(worker.loop._starter.on_prepared(job, None))
    return tasks


async def test_cancelling_the_job_whose_task_sends_the_request_does_not_affect_the_others(worker):
    tasks = finish_preparing(worker, "abc")
    worker.loop._preparer.tasks.update(tasks)
    await asyncio.sleep(0)
    await worker.loop.stop_attempts([StopNotice("a", 1, "cancelled")])
    await asyncio.wait(tasks.values())
    assert worker.runner.started == [("b", 1), ("c", 1)]
    worker.runner.start.assert_called_once()


async def test_error_in_one_start_spec_fails_only_that_attempt(worker):
    worker.loop.hooks.attempts.append(FailsForB())
    await asyncio.gather(*finish_preparing(worker, "abc").values(), return_exceptions=True)
    assert worker.runner.started == [("a", 1), ("c", 1)]
    await worker.loop._outbox.deliver(worker.runner)
    (result,) = worker.dispatcher.finished
    assert (result.id, result.cause) == ("b", "spawn_failed")
    assert "ValueError: no variables" in result.error
