"""The part of a node that restores an attempt and watches its files, without a cluster."""

from __future__ import annotations

import asyncio
from unittest.mock import patch

from p2p.features.components.delivery.followed_folder import FollowedFolder
from p2p.features.components.delivery.in_snapshots import ReceivedFolders
from p2p.snapshots.activity import FileActivity
from p2p.snapshots.capture import SnapshotWatcher
from p2p.snapshots.listing.places import OneFolder
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.lifecycle.preparing import record
from p2p.worker.snapshots import job_snapshots
from p2p.worker.snapshots.job_snapshots import JobSnapshots
from tests.support.pauses import local_pauser
from tests.unit.p2p.worker.snapshots.real_programs.states import GAMES


class _Files:
    """As `NodeFiles`, with a store that has every tree and enough space."""

    room = None

    def __init__(self, store):
        self.store = store

    async def run(self, work, *arguments):
        return work(*arguments)

    async def ensure(self, root):
        assert self.store.has(root)

    def make_room(self, size):
        pass


def _description(program, number, snapshot):
    description = {"output_paths": [program.output], "project": program.output == "."}
    if snapshot is not None:
        member = {"rank": 0, "root": snapshot.whole.root, "trees": [tree.root for tree in snapshot.trees.values()]}
        description["snapshots"] = [{"attempt": number - 1, "at": 0.0, "members": [member]}]
    if program.learner or program.is_followed:
        follow = {GAMES: "player"} if program.learner else {}
        followed = [program.output] if program.is_followed else []
        description["component"] = {"job": "b", "follow": follow, "followed": followed, "ids": {"player": "player"}}
    return description


class Node:
    """Restores a `snapshot`, or nothing, into a new `folder` with the node's own code, which includes the resume
    check. The watcher gets the `clock`, which must start at 0. `games` is the followed folder, if there is one."""

    def __init__(self, program, number, folder, store, snapshot, clock=lambda: 0.0):
        spec = ClaimedSpec(_description(program, number, snapshot))
        self.job = LocalJob(id="a", attempt=number, spec=spec, directory=str(folder))
        for path in (self.job.work, self.job.outputs_folder, self.job.checkpoints_folder):
            path.mkdir(parents=True)
        self.runner_pid = None
        self._clock = clock
        files = _Files(store)
        self.snapshots = JobSnapshots(
            files, "n1", received=lambda job: received, runner_pid=lambda: self.runner_pid, pauser=local_pauser
        )
        self.games = received = None
        if program.learner:
            self.games = FollowedFolder(self.job, GAMES, self.snapshots.members(self.job))
            writers = self.snapshots.writers(self.job)
            received = ReceivedFolders(self.job, {GAMES: self.games}, store, files.make_room, writers)
        with patch.multiple(job_snapshots, FileActivity=self._activity, SnapshotWatcher=self._watcher):
            record(self.job, asyncio.run(self.snapshots.restore(self.job)))
        if self.games:
            self.job.act(self.games.prepare)

    def observe(self, folder):
        with patch.object(job_snapshots, "FileActivity", self._activity):
            return asyncio.run(self.snapshots.observe(self.job, OneFolder(self.job, folder)))

    def _activity(self, *arguments, **options):
        return FileActivity(*arguments, **options | {"started": 0.0, "clock": self._clock})

    def _watcher(self, activity, *arguments, **options):
        self.activity = activity
        self.watcher = SnapshotWatcher(activity, *arguments, **options, clock=self._clock)
        return self.watcher

    def close(self):
        asyncio.run(self.snapshots.stop())
