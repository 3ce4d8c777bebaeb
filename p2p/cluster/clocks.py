"""Detects clocks that go wrong after a node has joined, from the timestamps in peer requests (`peer_client`).

All nodes contact the leader, so it sees every clock. A clock is wrong if it differs from the median, even the leader's
own. A jump discards all readings, because it may be this node's clock that jumped.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Mapping

from p2p.cluster.refused_nodes import ASKER, CLOCK

WRONG_SECONDS = 10.0
KEPT = 3  # readings per node, so that one delayed request cannot decide
OLD_SECONDS = 60.0


class Clocks:
    def __init__(
        self, me: str, *, now: Callable[[], float] = time.time, monotonic: Callable[[], float] = time.monotonic
    ) -> None:
        self._me, self._now, self._monotonic = me, now, monotonic
        self._ahead: dict[str, deque[tuple[float, float]]] = {}  # (time, seconds ahead)

    def note(self, headers: Mapping[str, str], members: Callable[[str], bool]) -> None:
        """Records the timestamp of a request, if it comes from a member."""
        node, its_ms = headers.get(ASKER, ""), headers.get(CLOCK, "")
        if not (its_ms.isascii() and its_ms.isdigit() and len(its_ms) < 16) or node == self._me or not members(node):
            return
        ahead = int(its_ms) / 1000 - self._now()
        if node in self._ahead and abs(ahead - self._ahead[node][-1][1]) > WRONG_SECONDS:
            self._ahead.clear()
        self._ahead.setdefault(node, deque(maxlen=KEPT)).append((self._monotonic(), ahead))

    def wrong(self, members: int) -> dict[str, float]:
        """Seconds ahead for each wrong clock. With two `members` the other is blamed; more need three known clocks."""
        oldest = self._monotonic() - OLD_SECONDS
        self._ahead = {node: readings for node, readings in self._ahead.items() if readings[-1][0] >= oldest}
        # Network delay makes a clock seem behind, so the highest reading is the most accurate.
        measured = {
            node: max(by for _, by in readings) for node, readings in self._ahead.items() if len(readings) == KEPT
        }
        ahead = measured | {self._me: 0.0}
        if len(ahead) < min(members, 3):
            return {}
        middle = 0.0 if len(ahead) == 2 else sorted(ahead.values())[len(ahead) // 2]
        return {node: by - middle for node, by in sorted(ahead.items()) if abs(by - middle) > WRONG_SECONDS}
