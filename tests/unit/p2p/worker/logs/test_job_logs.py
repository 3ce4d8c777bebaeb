"""When the logs of attempts are stored, and which results wait for them."""

from __future__ import annotations

import asyncio
import errno
import shutil
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from coordination.errors import Refused
from coordination.queue.tables.logs import EMPTY
from coordination.scheduling.fit import Offer
from p2p.filestore.copying.awaited import TreeCopies
from p2p.filestore.storing.additions import Additions
from p2p.filestore.storing.store import Store
from p2p.runner.client import AttemptReport
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.phases import Phase
from p2p.worker.hooks import WorkerHooks
from p2p.worker.lifecycle.finishing import Finisher, FinishingParts
from p2p.worker.lifecycle.outbox import ResultOutbox
from p2p.worker.logs import empty_logs, job_logs
from p2p.worker.logs.job_logs import JobLogs


class Worker:
    """A worker whose leader, runner and file transfers are this object. `events` has what the leader has received."""

    def __init__(self, folder: Path) -> None:
        self.store, self.settings = Store(folder / "files"), SimpleNamespace(copies=2)
        self.additions = Additions(self.store, self.run, asyncio.create_task)
        self.events: list[tuple[str, list[str]]] = []
        self.refusals: list[Refused] = []
        self.copies = TreeCopies(["other", "w"], 2, [])
        self.errors: list[str | None] = []  # of the results
        self.on_change = self.make_room = lambda *_: None
        self.allocations = Allocations("w", Offer(node="w", cpus=1, memory_mb=1, disk_mb=1), folder / "jobs", 9)
        self.logs = JobLogs(self, self.allocations, self.record)
        self.outbox = ResultOutbox(
            self, self.allocations, Counter(), Finisher(FinishingParts(WorkerHooks(), logs=self.logs))
        )

    async def run(self, work, *arguments):
        return work(*arguments)

    async def replicate(self, root, copies, near, of):
        self.wanted_copies = copies
        return self.copies

    async def record(self, worker, root, items):
        if self.refusals:
            raise self.refusals.pop()
        self.events.append(("empty" if root == EMPTY else "logs", [item.id for item in items]))

    async def finish(self, items):
        self.events.append(("results", [item.id for item in items]))
        self.errors += [item.error for item in items]
        return [None] * len(items)

    async def ack(self, keys):
        pass

    def start(self, id, text="text"):
        job = self.allocations.add({"id": id, "attempt": 1})
        job.phase, job.started_ms = Phase.RUNNING, 1
        job.folder.mkdir(parents=True)
        (job.folder / "stdout").write_text(text)
        return job

    def end(self, id, text="text", *, seconds=0, at_ms=None, reason="exit"):
        job, at_ms = self.start(id, text), at_ms or int(time.time() * 1000)
        job.phase = Phase.ENDED
        self.outbox.add(AttemptReport(id, 1, "exited", None, at_ms - seconds * 1000, at_ms, 0, reason=reason))
        return job

    async def deliver_all(self):
        while self.allocations.jobs:
            await self.outbox.added.wait()
            self.outbox.added.clear()
            while self.outbox:
                await self.outbox.deliver(self)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        await self.logs.load()  # or it could find the pending logs of this test, and store them a second time
        task = asyncio.create_task(self.logs.run())
        yield
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


@pytest.fixture(autouse=True)
def empty_logs_wait_for_a_flush(monkeypatch, quick_retries):
    monkeypatch.setattr(empty_logs, "BATCH_SECONDS", 3600.0)


async def test_results_of_short_jobs_wait_for_their_logs_which_share_a_tree(tmp_path):
    worker = Worker(tmp_path)
    async with worker.running():
        for id, text in (("a", "text"), ("silent", ""), ("b", "text"), ("large", "x" * job_logs.OWN_TREE_BYTES)):
            worker.end(id, text)
        await worker.deliver_all()
    assert sorted(ids for kind, ids in worker.events if kind == "logs") == [["a", "b"], ["large"]]
    for id, expected in {"a": ["logs", "results"], "large": ["logs", "results"], "silent": ["results"]}.items():
        assert [kind for kind, ids in worker.events if id in ids] == expected


async def test_result_waits_for_as_many_copies_of_its_logs_as_of_its_outputs(tmp_path):
    worker = Worker(tmp_path)
    worker.settings.copies = 3
    async with worker.running():
        worker.end("a")
        await worker.deliver_all()
    assert worker.wanted_copies == 3


async def test_the_result_of_a_long_job_waits_for_its_logs_through_an_election(tmp_path):
    worker = Worker(tmp_path)
    worker.refusals = [Refused(503, "no leader")] * 3
    async with worker.running():
        worker.end("long", seconds=60)
        worker.end("short", "")
        await worker.deliver_all()
    assert worker.events == [("results", ["short"]), ("logs", ["long"]), ("results", ["long"])]


async def test_empty_logs_are_recorded_without_a_tree_unless_they_may_have_been_lost(tmp_path):
    worker = Worker(tmp_path)
    async with worker.running():
        worker.end("short", "")
        worker.end("long", "", seconds=60)
        worker.end("interrupted", "", reason="machine_restarted")
        worker.end("before the boot", "", at_ms=1)
        shutil.rmtree(worker.end("deleted", "").folder)
        await worker.deliver_all()
        worker.refusals = [Refused(503, "no leader")]
        await worker.logs.flush()
    assert (worker.events[1:], worker.store.held()) == ([("empty", ["short", "long"])], [])


async def test_empty_logs_that_the_leader_rejects_do_not_delay_a_departure(tmp_path):
    worker = Worker(tmp_path)
    worker.refusals = [Refused(409, "a voter is older")]
    async with worker.running():
        worker.end("a", "")
        await worker.deliver_all()
        await worker.logs.flush()
        await worker.logs.flush()
    assert (worker.events, worker.refusals, list(worker.logs.unstored)) == ([("results", ["a"])], [], [])


async def test_a_full_disk_does_not_hold_back_a_result(tmp_path, caplog):
    def no_room(size):
        raise OSError(errno.ENOSPC, "no room")

    worker = Worker(tmp_path)
    worker.make_room = no_room
    async with worker.running():
        worker.end("long", seconds=60)
        await worker.deliver_all()
    assert (worker.events, list(worker.logs.unstored)) == ([("results", ["long"])], [("long", 1)])
    assert "not stored yet" in caplog.text
    assert "its logs lacked copies" in worker.errors[0] and "no room" in worker.errors[0]
    restarted = Worker(tmp_path)
    await restarted.logs.load()
    assert list(restarted.logs.unstored) == [("long", 1)]


@pytest.mark.parametrize("refusals", [[], ["other: no room"]], ids=["single node", "refused"])
async def test_result_has_a_warning_if_no_node_takes_a_second_copy_of_the_logs(tmp_path, refusals):
    worker = Worker(tmp_path)
    worker.copies = TreeCopies(["w"], 1 + len(refusals), refusals)
    async with worker.running():
        worker.end("long", seconds=60)
        await worker.deliver_all()
    [error] = worker.errors
    assert "only on w (other: no room)" in error if refusals else error is None


async def test_a_running_job_is_copied_again_only_if_it_has_written_more(tmp_path):
    worker = Worker(tmp_path)
    job = worker.start("a")
    async with worker.running():
        await worker.logs.flush()
        await worker.logs.flush()
        assert len(worker.events) == 1
        (job.folder / "stderr").write_text("more")
        await worker.logs.flush()
    assert len(worker.events) == 2
