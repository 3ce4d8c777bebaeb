"""Decides which progress reports a heartbeat carries.

A leader keeps progress only in memory, and a job may not write its progress again for hours. Each report is therefore
sent until a heartbeat that carries it gets a response, and again to every new leader.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from p2p.worker.local_job import Key

MOST_BYTES = 1 << 20  # of repeated reports in one heartbeat; the others follow in the next ones


class ProgressOutbox:
    """The newest progress report of each running attempt."""

    def __init__(self) -> None:
        self._newest: dict[Key, bytes] = {}
        self._unsent: set[Key] = set()

    def repeat_all(self) -> None:
        """Notes that the leader may not have any of the reports."""
        self._unsent = set(self._newest)

    def due(self, changed: Mapping[Key, bytes], running: Collection[Key]) -> dict[Key, bytes]:
        """The reports for the next heartbeat: those that have `changed`, and earlier ones that the leader lacks."""
        self._newest = {key: report for key, report in {**self._newest, **changed}.items() if key in running}
        self._unsent = self._newest.keys() & self._unsent.union(changed)
        due, room = dict(changed), MOST_BYTES
        for key in self._unsent.difference(changed):
            if (room := room - len(self._newest[key])) < 0:
                break
            due[key] = self._newest[key]
        return due

    def sent(self, keys: Iterable[Key]) -> None:
        self._unsent.difference_update(keys)
