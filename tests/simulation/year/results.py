"""The checks that the fleet has space, and that no needed file or unfetched result is lost."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.reads.reader import QueueReader
from coordination.space.amounts import of_tree
from tests.simulation.copies.views import SETTINGS
from tests.simulation.learning.scenario import HOUR
from tests.simulation.learning.world import World
from tests.simulation.world import Violation
from tests.simulation.year.disks import Disks
from tests.simulation.year.fleet import HOARDED, PROGRAMS

OUTPUTS = of_tree(PROGRAMS["selfplay"].size_bytes, PROGRAMS["selfplay"].files)
FULL_SECONDS = 2 * HOUR  # the nodes measure and the leader deletes within four of their iterations


class Results:
    """Nobody fetches a result, so only a `keep` allows to delete one."""

    def __init__(self, world: World, disks: Disks) -> None:
        self._world, self._disks = world, disks
        self._roots: dict[str, str] = {}  # by job, of the results that must exist
        self._had_room_at = 0.0

    def on_result(self, job: Mapping[str, Any], done: c.AttemptDone) -> None:
        if done.outputs is not None and job["kind"] == HOARDED:
            self._roots[done.id] = Outputs.unpacked(done.outputs).root

    def on_entry(self, command: c.Command, *_: object) -> None:
        if isinstance(command, c.DeleteFiles):
            raise Violation("unfetched result deleted", ", ".join(command.ids))

    def check_space(self) -> None:
        """The repairs after an outage may fill the disks until the leader has reacted."""
        live = [disk for disk in self._disks.existing() if disk.is_up]
        if sum(not OUTPUTS - disk.room() for disk in live) >= min(SETTINGS.copies, len(live)):
            self._had_room_at = self._world.now
            return
        self._world.note("no room")
        if self._world.now - self._had_room_at > FULL_SECONDS:
            raise Violation("stopped for space", f"too few nodes have room: {[disk.room() for disk in live]}")

    def check_files(self, reader: QueueReader) -> None:
        needed = (root for root, _ in reader.files.wanted_copies("", 1_000_000))
        if lost := {*needed, *self._roots.values()} - self._disks.trees.keys():
            raise Violation("files lost", f"no disk has {len(lost)} trees, such as {min(lost)}")
