"""The checks that the fleet has space, that no needed file is lost, and that an unfetched result has its warning.

They measure the day of warning in true time, whatever the nodes' clocks show.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from typing import Any

from coordination.alert_catalogue import OUTPUTS_EXPIRING
from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.kept_jobs import UNWARN, WARN
from coordination.reads.reader import QueueReader
from coordination.space.amounts import of_tree
from tests.simulation.copies.views import SETTINGS
from tests.simulation.learning.scenario import DAY, HOUR
from tests.simulation.learning.world import World
from tests.simulation.world import Violation
from tests.simulation.year.disks import Disks
from tests.simulation.year.fleet import PROGRAMS

OUTPUTS = of_tree(PROGRAMS["selfplay"].size_bytes, PROGRAMS["selfplay"].files)
FULL_SECONDS = 2 * HOUR  # the nodes measure and the leader deletes within four of their iterations


class Results:
    """Nobody fetches a result, so only a warning or a `keep` allows to delete one."""

    def __init__(self, world: World, disks: Disks, *, has_keep: bool) -> None:
        self._world, self._disks, self._has_keep = world, disks, has_keep
        self._roots: dict[str, str] = {}  # by job, of the results that must exist
        self._warned_at: dict[str, float] = {}
        self._no_alert_at = self._had_room_at = 0.0

    def on_result(self, done: c.AttemptDone) -> None:
        if done.outputs is not None and not self._has_keep:
            self._roots[done.id] = Outputs.unpacked(done.outputs).root

    def on_alerts(self, names: Collection[str]) -> None:
        if OUTPUTS_EXPIRING.name not in names:
            self._no_alert_at = self._world.now

    def on_entry(self, command: c.Command, result: Any, _events: object) -> None:
        if isinstance(command, c.MarkJobs):
            for job in command.ids:
                if command.mark == WARN:
                    self._warned_at.setdefault(job, self._world.now)
                elif command.mark == UNWARN:
                    self._warned_at.pop(job, None)
        elif isinstance(command, c.DeleteFiles):
            for job in result.ids:
                self._check_warning(job)

    def _check_warning(self, job: str) -> None:
        self._world.note("result deleted", job)
        self._roots.pop(job, None)
        seconds = max(self._world.now - max(self._warned_at.pop(job, math.inf), self._no_alert_at), 0)
        if seconds < DAY - HOUR:  # the alerts are only sampled
            raise Violation("no warning", f"the result of {job} was deleted after a warning of {seconds / HOUR:.0f} h")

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
