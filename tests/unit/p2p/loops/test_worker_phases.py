"""Events in random orders cause only legal transitions, and every attempt gets a result."""

import asyncio
import random
from collections import Counter
from unittest.mock import AsyncMock, Mock

from coordination.errors import Refused
from coordination.leader.term.leases import StopNotice
from coordination.retries import RetryPolicy
from p2p.runner.client import AttemptReport, RunnerUnavailable
from p2p.system.tasks import cancel_all
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.attempt.phases import EDGES
from p2p.worker.hooks import CannotStart
from p2p.worker.outputs.job_outputs import StoredFiles
from tests.support.patience import HUNG
from tests.support.seeds import seeds
from tests.unit.p2p.loops.test_worker_pull import FakeRunner, NoSnapshots, Worker
from tests.unit.p2p.worker.parts import new_finisher, new_job_files


async def delay(dice):
    for _ in range(dice.choice([0, 1, 10, 60])):
        await asyncio.sleep(0)


class Runner(FakeRunner):
    """Keeps its attempts between connections. A request may be lost together with its connection."""

    def __init__(self, worker, dice):
        super().__init__(worker)
        self.dice, self.attempts, self.ran, self.loss = dice, {}, Counter(), 0.1

    async def connect(self):
        await delay(self.dice)
        self.connected = True
        return list(self.attempts.values())

    def lose(self):
        if self.connected:
            self.connected = False
            super().lose()

    def arrives(self):
        if not self.connected:
            raise RunnerUnavailable("not connected")
        if self.dice.random() < self.loss:
            self.lose()
        return self.connected

    async def start(self, specs):
        sent = list(specs)
        for spec in sent if self.arrives() else ():
            self.attempts.setdefault(spec.key, AttemptReport(*spec.key, "starting"))

    async def stop(self, job, attempt, **how):
        self.arrives()

    kill = stop

    async def ack(self, items):
        for key in items if self.arrives() else ():
            self.attempts.pop(key, None)

    def advance(self, key):
        """Starts or ends an attempt, or repeats its exit."""
        report = self.attempts[key]
        if report.state == "starting" and self.dice.random() < 0.8:
            self.ran[key] += 1
            report = report._replace(state="running", pid=1, started_ms=5)
        else:
            report = report._replace(state="exited", reason="exit", exit_code=0)
        self.attempts[key] = report
        if self.connected:
            self.report(report)


def random_files(dice):
    """Files whose steps take a random time. Some preparations fail."""

    async def make(job):
        await delay(dice)
        if dice.random() < 0.2:
            raise CannotStart("its setup failed", "setup_failed")

    async def store_outputs(job, report):
        await delay(dice)
        return StoredFiles()

    async def copy_outputs(job, report, stored):
        return stored

    snapshots = NoSnapshots()
    snapshots.before_stop = lambda jobs: delay(dice)
    files = new_job_files(Mock(), snapshots, Mock(make=make))
    snapshots.restore = AsyncMock(return_value=None)
    files.store_outputs, files.copy_outputs = store_outputs, copy_outputs
    files.has_left = lambda job, report: report.started_ms is not None and job.outcome.outputs is None
    return files


@seeds(3, in_campaign=5)
async def test_every_attempt_gets_a_result_through_legal_transitions(tmp_path, monkeypatch, seed):
    dice, transitions, enter = random.Random(seed), set(), LocalJob.enter
    worker = Worker(tmp_path, lambda worker: Runner(worker, dice), files=random_files(dice))
    loop, dispatcher, runner = worker.loop, worker.dispatcher, worker.runner
    loop.interval_seconds = 0
    monkeypatch.setattr(RetryPolicy, "pause_seconds", lambda self, failures=1: 0)
    monkeypatch.setattr(LocalJob, "enter", lambda job, new: transitions.add((job.phase, new)) or enter(job, new))
    task, claimed = asyncio.create_task(loop.run()), set()
    runner.attempts["adopted", 1] = AttemptReport("adopted", 1, "starting")
    await worker.until(lambda: loop.restored)
    for number in range(300):
        jobs, event = list(loop.allocations.jobs.values()), dice.random()
        if event < 0.2:
            claimed.add(name := f"j{number}")
            job = {"id": name, "attempt": 1, "command": ["true"], "requires": {}}
            job |= dice.choice([{}, {"working_dir": "0" * 64}])
            dispatcher.claims.put_nowait(([job], [StopNotice(name, 1)] if dice.random() < 0.1 else []))
        elif event < 0.6 and runner.attempts:
            runner.advance(dice.choice(list(runner.attempts)))
        elif event < 0.7 and jobs:
            await loop.end_attempt(dice.choice(jobs).key, "cancelled", "it was cancelled")
        elif event < 0.75 and jobs:
            await loop.kill_attempt(dice.choice(jobs), "hung", "it hung")
        elif event < 0.8:
            runner.lose()
        elif event < 0.85:
            dispatcher.finish_errors.append(Refused(503, "there is no leader"))
        await delay(dice)
    runner.loss = 0
    try:
        async with asyncio.timeout(HUNG):
            while (loop.allocations.jobs or not dispatcher.claims.empty()) and transitions <= EDGES.keys():
                for key in [key for key, report in runner.attempts.items() if report.state != "exited"]:
                    runner.advance(key)
                await asyncio.sleep(0.001)
    finally:
        await cancel_all([task])
    assert transitions <= EDGES.keys()
    assert {item.id for item in dispatcher.finished} == claimed | {"adopted"}
    assert set(runner.ran.values()) == {1}


async def test_repeated_exit_is_answered_in_the_moment_after_its_files_were_stored():
    """The first task has then finished, but its callbacks have not run yet."""
    finisher, job, answered = new_finisher(random_files(random.Random(0))), Mock(), Mock()
    job.spec.component = None
    report, repeated = AttemptReport("a", 1, "exited", reason="exit", exit_code=0), asyncio.Event()

    def repeat():
        finisher.store(job, report, answered)
        repeated.set()

    finisher.store(job, report, lambda: asyncio.get_running_loop().call_soon(repeat))
    await repeated.wait()
    await asyncio.gather(*finisher.tasks.values())
    answered.assert_called_once()
