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

RECENT_SAVES = 5  # from which the usual size and interval are taken


class Protection:
    def __init__(self) -> None:
        self.short_of_disk = ""  # a sentence, while the disks of this or other nodes keep a snapshot from being kept
        self._lock = threading.Lock()
        self._recent: deque[tuple[float, int]] = deque(maxlen=RECENT_SAVES)  # times and sizes
        self._unrecorded: list[float] = []
        self._recorded_at = -math.inf
        self._copy = (0, 0.0)  # bytes and seconds
        self._sending_since = math.inf

    def note_save(self, at: float, size: int) -> None:
        """The program has completed a save, whose new files have `size` bytes."""
        with self._lock:
            self._recent.append((at, size))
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

    def note_copy(self, size: int, seconds: float) -> None:
        """The new bytes of a snapshot have reached another node."""
        with self._lock:
            self._copy = (size, seconds)

    def note_recorded(self, saved_at: float) -> None:
        """The journal has a snapshot with all saves up to this time."""
        with self._lock:
            self._recorded_at = max(self._recorded_at, saved_at)
            self._unrecorded = [at for at in self._unrecorded if at > saved_at]
