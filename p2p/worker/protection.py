"""What the snapshots of one attempt have observed: its saves, how long their copies take, and which are recorded.

Times are monotonic. All methods may be called from any thread.
"""

from __future__ import annotations

import math
import threading
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise
from statistics import median_high

from coordination.leader.leases import SaveReport

RECENT_SAVES = 5  # from which the usual size and interval are taken


class Protection:
    def __init__(self) -> None:
        self.short_of_disk = ""  # a sentence, while the disks of this or other nodes keep a snapshot from being kept
        self._lock = threading.Lock()
        self._recent: deque[tuple[float, int]] = deque(maxlen=RECENT_SAVES)  # times and sizes
        self._unrecorded: list[float] = []
        self._recorded_at = -math.inf
        self._saves, self._copy_seconds = 0, 0.0
        self._copied_at = -math.inf  # when the last copy of a save began
        self._sending_since = math.inf

    def note_save(self, at: float, size: int) -> None:
        """The program has completed a save, whose new files have `size` bytes."""
        with self._lock:
            self._recent.append((at, size))
            self._saves += 1
            if at > self._recorded_at:
                self._unrecorded.append(at)

    @contextmanager
    def sending(self) -> Iterator[None]:
        """A snapshot is on its way to another node."""
        self._sending_since = time.monotonic()
        try:
            yield
        finally:
            self._sending_since = math.inf

    def note_copy(self, seconds: float) -> None:
        """The new bytes of a snapshot have reached another node."""
        with self._lock:
            if self._has_save(began := time.monotonic() - seconds):
                self._copy_seconds, self._copied_at = seconds, began

    def _has_save(self, began: float) -> bool:
        """Whether a copy that `began` then has a new save. One of logs alone says nothing about the link."""
        return any(self._copied_at < at <= began < math.inf for at in self._unrecorded)

    def note_recorded(self, saved_at: float) -> None:
        """The journal has a snapshot with all saves up to this time."""
        with self._lock:
            self._recorded_at = max(self._recorded_at, saved_at)
            self._unrecorded = [at for at in self._unrecorded if at > saved_at]

    def report(self, job: str, attempt: int, notice_seconds: float) -> SaveReport | None:
        """None while there is nothing to report."""
        with self._lock:
            if not (self._saves or self.short_of_disk):
                return None
            so_far = time.monotonic() - since if self._has_save(since := self._sending_since) else 0.0
            return SaveReport(
                *(job, attempt, self._saves, len(self._unrecorded)),
                size=median_high([size for _, size in self._recent] or [0]),
                every_seconds=median_high([later[0] - one[0] for one, later in pairwise(self._recent)] or [0.0]),
                copy_seconds=max(so_far, self._copy_seconds),
                is_copying=so_far > self._copy_seconds,
                notice_seconds=notice_seconds,
                short_of_disk=self.short_of_disk,
            )
