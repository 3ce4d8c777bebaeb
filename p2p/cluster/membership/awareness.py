"""The local health of a node: Lifeguard's health multiplier (Dadgar et al. 2017, §IV-A).

0 is healthy. Failed probes, missing nacks, refutations and event loop lag raise the score, which stretches the node's
probe timeouts. From `silent` on, missing acks alone do not make the node suspect others, because the fault may be its
own. A refused connection or a nack still does.
"""

from __future__ import annotations


class Awareness:
    def __init__(self, *, highest: int, silent: int, enabled: bool = True) -> None:
        self._highest = highest
        self._silent = silent
        self._enabled = enabled
        self.score = 0

    def add(self, delta: int) -> None:
        if self._enabled:
            self.score = min(max(self.score + delta, 0), self._highest)

    def scaled(self, seconds: float) -> float:
        return seconds * (self.score + 1)

    @property
    def may_accuse(self) -> bool:
        return self.score < self._silent
