"""A leader with a jobs.yaml of its own, a populator and a scheduler."""

import json

import pytest

from coordination.daemon_types import DaemonState
from coordination.jobs.kinds import Kinds
from coordination.leader.auto_submit.schedules import Scheduler
from coordination.leader.definitions.applying import DefinitionApplier, Revert
from coordination.leader.dispatcher import Dispatcher
from coordination.queue import commands as c
from coordination.queue.keys import new_key
from coordination.unified_queue_populator import Populator
from p2p.loops.scheduler import SchedulerLoop
from tests.unit.coordination.leader.test_new_leader import LocalLeader


class Fleet(LocalLeader):
    def __init__(self, folder):
        super().__init__(str(folder / "state.db"))
        self.file = folder / "jobs.yaml"

    async def elect(self, text="kinds: {}", variables=None, **populator):
        """Another node, which was started with this file, becomes the leader."""
        self.dispatcher.end_term()
        self.file.write_text(text)
        kinds = Kinds.load(self.file, variables or {})
        self.dispatcher = Dispatcher(
            journal=self, state=self.state, read=self.read, kinds=kinds, clock=self.clock, bus=self.bus
        )
        self.scheduler = Scheduler(self.dispatcher)
        self.populator = Populator(self.dispatcher, **populator)
        self.applier = DefinitionApplier(self.dispatcher, self.scheduler, self.populator)
        await self.dispatcher.begin_term()

    async def define(self, text, *, dry_run=False, replace=False, may_delete=False, **roots):
        folders = {name: {"working_dir": root} for name, root in roots.items()}
        kinds = Kinds.parse(text).with_folders(folders)
        return await self.applier.apply(kinds, dry_run=dry_run, replace=replace, may_delete=may_delete)

    async def revert(self, version, *, dry_run=False, key=None):
        kinds, revert = await self.applier.stored(version), Revert(version, key or new_key())
        return await self.applier.apply(kinds, dry_run=dry_run, replace=True, revert=revert)

    async def submit(self, **body):
        response = await self.dispatcher.submitter.submit([body], batch=False, key="", digest="")
        return self.reader.job(response["ids"][0])

    async def turn(self):
        await SchedulerLoop(self.scheduler).turn()
        return await self.populator.populate_by_itself()

    async def health(self, daemon=DaemonState.RUNNING):
        return await self.populator.health(daemon)

    def publish(self, name, root):
        self.apply(c.PutFiles(self.clock.now, name, root, 1, 1, "data", (), 0, 0))

    def finish_all(self, *, ok=True):
        """Returns the specs of the jobs."""
        rows = self.state._db.execute("SELECT seq, spec FROM jobs WHERE state = 'pending' ORDER BY seq").fetchall()
        for seq, _ in rows:
            (job,) = self.apply(c.Claim(self.clock.now, "w", (c.Pick(seq, None),)))
            done = c.AttemptDone(job.id, job.attempt, "w", ok, None, None, int(not ok), False, 0, "exit")
            self.apply(c.Finish(self.clock.now, (done,)))
        return [json.loads(spec) for _, spec in rows]


@pytest.fixture
async def fleet(tmp_path):
    fleet = Fleet(tmp_path)
    await fleet.elect()
    yield fleet
    fleet.dispatcher.end_term()
    fleet.reader.close()
    fleet.state.close()
