"""When a program began to work, judged by the times at which its output grew. Pure, in seconds.

The first output is often a banner or a warning, after which the program loads its data. Work begins with the first
steady output, and one interval before it, because a line reports a step that is done.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from itertools import pairwise

STEADY = 4  # consecutive outputs at similar intervals
JITTER_SECONDS = 0.5
LONGEST_SECONDS = 600.0  # after a longer silence, the program has probably been working without output
WATCH_SECONDS = 3_600.0


@dataclass(slots=True)
class FirstWork:
    started: float
    is_settled: bool = False
    at: float | None = None
    _first: list[float] = field(default_factory=list)
    _newest: deque[float] = field(default_factory=lambda: deque(maxlen=STEADY))

    def note_output(self, now: float) -> None:
        self._first = [*self._first, now][:2]
        self._newest.append(now)
        gaps = [later - earlier for earlier, later in pairwise(self._newest)]
        if len(self._newest) == STEADY and max(gaps) <= 2 * min(gaps) + JITTER_SECONDS:
            self._settle(self._newest[0] - min(gaps))

    def give_up(self) -> None:
        """There will be no steady output, so the first two count. A single one may be the program's result."""
        self._settle(2 * self._first[0] - self._first[1] if len(self._first) == 2 else None)

    def _settle(self, at: float | None) -> None:
        self.is_settled = True
        self.at = None if at is None or at - self.started > LONGEST_SECONDS else max(at, self.started)
