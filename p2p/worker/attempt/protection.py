"""What the snapshots of one attempt have observed. Times are monotonic. Any thread may call `note_save`."""

from __future__ import annotations

import math
import time
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise
from statistics import median_high

from coordination.leader.term.leases import SaveReport

RECENT_SAVES = 5  # from which the usual size and interval are taken
KEPT_SAVES = 1_000  # a service may save every second for weeks


class Protection:
    """Only `p2p.worker.snapshots` writes it."""

    def __init__(self) -> None:
        self.short_of_disk = ""  # a message, while the disks of this or other nodes keep a snapshot from being kept
        self._saves: list[tuple[float, int]] = []  # times, and the bytes of new files
        self._save_count = 0
        self._recorded_at = self._copied_at = -math.inf  # `_copied_at`: when the last copy of a save began
        self._copy_seconds, self._sending_since = 0.0, -math.inf
        self._captured_at = -math.inf  # of the last snapshot whose flaws concern no recent save
        self._has_flawed_save = False

    def note_save(self, at: float, size: int) -> None:
        self._saves.append((at, size))
        self._save_count += 1
        del self._saves[:-KEPT_SAVES]

    @contextmanager
    def sending(self) -> Iterator[None]:
        self._sending_since = time.monotonic()
        try:
            yield
        finally:
            self._sending_since = -math.inf

    def note_copy(self, seconds: float) -> None:
        if self._has_save(began := time.monotonic() - seconds):
            self._copy_seconds, self._copied_at = seconds, began

    def _has_save(self, began: float) -> bool:
        """Whether a copy that `began` then has a new save. One of logs alone says nothing about the link."""
        return any(self._copied_at < at <= began for at, _ in self._saves)

    def note_capture(self, flawed_at: float) -> None:
        """A snapshot has been taken. `flawed_at` is the last change of its flawed files, or -inf. A file that has not
        changed since the save before the last is no part of the newest one."""
        previous_save_at = self._saves[-2][0] if len(self._saves) > 1 else -math.inf
        self._has_flawed_save = flawed_at > previous_save_at
        if not self._has_flawed_save:
            self._captured_at = time.monotonic()

    def note_recorded(self, saved_at: float) -> None:
        """The journal has a snapshot from after the saves up to this time."""
        if self._has_flawed_save:
            saved_at = min(saved_at, self._captured_at)
        self._recorded_at = max(self._recorded_at, saved_at)

    def report(self, job: str, attempt: int, notice_seconds: float) -> SaveReport | None:
        if not ((recent := self._saves[-RECENT_SAVES:]) or self.short_of_disk):
            return None
        so_far = time.monotonic() - since if self._has_save(since := self._sending_since) else 0.0
        unrecorded = sum(at > self._recorded_at for at, _ in self._saves)
        size = median_high([size for _, size in recent] or [0])
        every = median_high([later - at for (at, _), (later, _) in pairwise(recent)] or [0.0])
        timing = every, max(so_far, self._copy_seconds), so_far > self._copy_seconds, notice_seconds
        return SaveReport(job, attempt, self._save_count, unrecorded, size, *timing, self.short_of_disk)
