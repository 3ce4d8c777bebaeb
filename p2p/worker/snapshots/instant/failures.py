"""What the failed tries to capture a folder have shown, and what the next one therefore does."""

from __future__ import annotations

import math
from collections.abc import Set

from p2p.worker.snapshots.instant.pause_choice import PauseChoice
from p2p.worker.snapshots.pausing import LIMIT_SECONDS, Pause
from p2p.worker.snapshots.places import user_path
from p2p.worker.snapshots.writers import JobWriters

TRIES_UNPAUSED = 2  # at least
UNPAUSED_SECONDS = 2.0  # at least, from the first failed try to the last
TRIES_PAUSED = 5  # then the node has nothing better to try


class CaptureFailures:
    """The tries that have failed since the last successful capture, and the files that changed during them."""

    def __init__(self, writers: JobWriters) -> None:
        self.choice = PauseChoice(writers)
        self.count = 0
        self.changing: set[bytes] = set()
        self.is_thorough = False  # a pause must last until the `changing` files are read completely
        self._first_at = math.inf
        self._last_at = -math.inf
        self._last_changed = b""
        self._pauses = 0
        self._why_futile = ""  # why another pause would not help

    @property
    def is_exhausted(self) -> bool:
        return self._pauses >= TRIES_PAUSED or bool(self._why_futile)

    @property
    def phrase(self) -> str:
        """The rest of a warning that starts with a file's name, such as "kept changing while it was copied"."""
        because = f" ({self._why_futile})" if self._why_futile else ""
        return f"kept changing while it was copied{because}"

    @property
    def obstacle(self) -> str:
        return f"{user_path(self._last_changed) if self._last_changed else 'a file'} {self.phrase}"

    @property
    def needs_pause(self) -> bool:
        return self.count >= TRIES_UNPAUSED and self._last_at - self._first_at >= UNPAUSED_SECONDS

    def note(self, paths: Set[bytes], now: float) -> None:
        if not self.count:
            self._first_at = now
            self.choice.start_observing()
        self.count += 1
        self._last_at = now
        self.changing |= paths
        self._last_changed = max(paths, default=b"")  # a file comes after its directory

    def note_pause(self, pause: Pause, *, has_helped: bool) -> None:
        """Call it just before the pause ends. If the try then fails, the pause was too short."""
        self._pauses += 1
        self._why_futile = ""
        if pause.obstacle and not has_helped:
            self._why_futile = f"its program could not be paused: {pause.obstacle}"
        if pause.pids and not pause.is_on():
            self._why_futile = f"a pause of {LIMIT_SECONDS:g} s is too short to copy it"
        elif has_helped:
            self.is_thorough = True
        else:
            self.choice.widen()
