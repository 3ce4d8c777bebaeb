"""Decides when a node whose link was slow gets another chance. Pure.

Copies avoid a slow node, so nothing else would show that its link has recovered. It is tried again after as long as it
has been slow so far, which doubles the wait each time.
"""

from __future__ import annotations

from typing import NamedTuple

LEAST_SECONDS = 10.0
MOST_SECONDS = 600.0


class _Slow(NamedTuple):
    since: float
    due_at: float


class Rechecks:
    def __init__(self) -> None:
        self._slow: dict[str, _Slow] = {}

    def note_slow(self, node: str, now: float) -> None:
        """The node was measured as slow, or is being tried."""
        since = self._slow[node].since if node in self._slow else now
        self._slow[node] = _Slow(since, now + min(max(now - since, LEAST_SECONDS), MOST_SECONDS))

    def note_fast(self, node: str) -> None:
        self._slow.pop(node, None)

    def is_due(self, node: str, now: float) -> bool:
        """A node that only others have found slow is due immediately."""
        return node not in self._slow or now >= self._slow[node].due_at
