"""Keeps the ranks of a gang on one processor architecture. Pure.

The same requirements install other packages on another architecture, such as a PyTorch without CUDA. A gang therefore
mixes architectures only if none has enough nodes that could ever run it, or after `MIX_AFTER_MS`, since the job on one
of them may never end. An external worker does not report its architecture, and goes with any.
"""

from __future__ import annotations

from collections.abc import Sequence

from coordination.scheduling.candidates import Candidates
from coordination.scheduling.fit import Need
from coordination.scheduling.wall_time import may_run

MIX_AFTER_MS = 3_600_000


class Architectures:
    """The choices of one gang at one moment. With `connected`, its nodes must also have routes to each other."""

    def __init__(
        self, candidates: Candidates, need: Need, bound_ms: int, now: int, *, connected: bool, may_mix: bool = False
    ) -> None:
        self._candidates = candidates
        self._size = need.nodes
        self._connected = connected
        self._sufficient: list[str] = []
        if need.nodes > 1 and len(candidates.architectures) > 1 and not may_mix:
            nodes = candidates.nodes.values()
            names = [node.name for node in nodes if node.admits(need) is not None and may_run(bound_ms, node, now)]
            self._sufficient = [arch for arch in candidates.architectures if self._suffice(self._of(arch, names))]

    @property
    def must_agree(self) -> bool:
        return bool(self._sufficient)

    def narrow(self, names: Sequence[str]) -> Sequence[str]:
        """The nodes among which the gang may choose, or none if too few agree. `names` has the best node first."""
        if not self.must_agree:
            return names
        choices = [self._of(arch, names) for arch in self._sufficient]
        large = [choice for choice in choices if len(choice) >= self._size]
        # A gang starts when its last node is free, and runs at the pace of its worst.
        large.sort(key=lambda choice: (not self._suffice(choice), names.index(choice[self._size - 1])))
        return large[0] if large else []

    def _of(self, arch: str, names: Sequence[str]) -> list[str]:
        return [name for name in names if self._candidates.nodes[name].arch in (arch, "")]

    def _suffice(self, names: Sequence[str]) -> bool:
        if self._connected:
            return self._candidates.routes.group(names, self._size) is not None
        return len(names) >= self._size
