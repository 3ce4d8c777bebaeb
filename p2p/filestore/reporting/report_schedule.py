"""Decides when `p2p.loops.file_report` reports the changes of the store to the leader.

A quiet node reports each change immediately. On a busy node, small new trees wait for up to `PAUSE_SECONDS` and share a
report. A download meanwhile finds them by trying the nodes, and `p2p.loops.file_copies` looks twice before a repair.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

from p2p.filestore.storing.store import Store

PAUSE_SECONDS = 0.5  # between the reports of a busy node
BURST = 6  # reports that a quiet node sends without a pause
LARGE_BYTES = 4 << 20  # placement should learn immediately where such a tree is


class ReportSchedule:
    def __init__(self, store: Store, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._store = store
        self._monotonic = monotonic
        self.due = asyncio.Event()
        self._changed: set[str] = set()  # roots that were added or dropped since the last report
        self._next_at = float("-inf")  # the earliest time for a report that can wait
        self._timer: asyncio.TimerHandle | None = None

    def on_change(self) -> None:
        is_urgent = self._collect_changes()
        pause = self._next_at - self._monotonic()
        if is_urgent or pause <= 0:
            self.due.set()
        elif self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(pause, self.due.set)

    def begin_report(self) -> None:
        self.cancel_timer()
        self._next_at = max(self._next_at, self._monotonic() - (BURST - 1) * PAUSE_SECONDS)
        self._next_at = min(self._next_at, self._monotonic()) + PAUSE_SECONDS

    def take_changed(self) -> set[str]:
        self._collect_changes()
        changed, self._changed = self._changed, set()
        return changed

    def _collect_changes(self) -> bool:
        """Returns whether one of the store's latest changes must not wait."""
        gained, lost = self._store.take_changes()
        self._changed.update(gained, lost)
        return bool(lost) or any(held and held.size >= LARGE_BYTES for held in map(self._store.find, gained))

    def cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
