"""The operator's only action: applying a definition with a new folder, which may be broken for some work."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Any

from coordination.jobs.kinds import Kinds
from p2p.cluster.transient import TRANSIENT_ERRORS
from tests.simulation.copies.world import DEFINITION, MB
from tests.simulation.learning.definitions import FOLDER
from tests.simulation.learning.leaders import Leaders
from tests.simulation.learning.programs import root_of
from tests.simulation.year import fleet
from tests.simulation.year.disks import Disks, Tree
from tests.simulation.year.fleet import Work
from tests.simulation.year.progress import Progress

FOLDER_BYTES, FOLDER_FILES = 20 * MB, 200


class Deploys:
    def __init__(self, leaders: Leaders, disks: Disks, progress: Progress) -> None:
        self._leaders, self._disks, self._progress = leaders, disks, progress
        self._broken: dict[str, list[Work]] = {}  # by the root of the folder

    def breaks(self, job: Mapping[str, Any]) -> bool:
        return fleet.work_of(job, self._broken[job["working_dir"]]) is not None

    def is_current(self, job: Mapping[str, Any]) -> bool:
        return job["working_dir"] == next(reversed(self._broken))

    async def apply(self, broken: Collection[Work] = ()) -> None:
        """Repeats the request until a leader has acknowledged it."""
        revision = len(self._broken)
        folder = Tree(root_of(FOLDER, revision), DEFINITION, FOLDER_BYTES, files=FOLDER_FILES)
        self._broken[folder.root] = list(broken)
        self._progress.on_deploy()
        text = fleet.jobs_file(revision)
        kinds = Kinds.parse(text).with_folders({FOLDER: {"working_dir": folder.root}})
        while True:
            with suppress(*TRANSIENT_ERRORS):
                if any(disk.is_up and self._disks.write(folder, disk) for disk in self._disks.existing()):
                    await self._leaders.current().applier.apply(kinds, dry_run=False)
                    return
            await asyncio.sleep(60)
