"""Keeps the ranks of a gang on one processor architecture. Pure.

The same requirements install other packages on another architecture, such as a PyTorch without CUDA. A gang therefore
mixes architectures only if none has enough nodes that could ever run it, or after `MIX_AFTER_MS`, since the job on one
of them may never end. An external worker does not report its architecture, and goes with any.

The same choice keeps a gang on one of the sides that `trust.gang_sides` returns, however long it waits.
"""

from __future__ import annotations

from collections.abc import Sequence

from coordination.scheduling.candidates import Candidates
from coordination.scheduling.fit import Need
from coordination.scheduling.trust import gang_sides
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
        self._sides: list[list[str]] = []
        self._sufficient: list[list[str]] = []
        minds_architectures = len(candidates.architectures) > 1 and not may_mix
        if need.nodes > 1 and (minds_architectures or candidates.has_untrusted):
            nodes = candidates.nodes.values()
            usable = [node for node in nodes if node.admits(need) is not None and may_run(bound_ms, node, now)]
            self._sides = gang_sides({node.name: node.features for node in usable})
            alike = (self._of(arch, side) for arch in candidates.architectures for side in self._sides)
            self._sufficient = list(filter(self._suffice, alike)) if minds_architectures else []

    @property
    def must_agree(self) -> bool:
        """Whether the members must have one architecture."""
        return bool(self._sufficient)

    @property
    def narrows(self) -> bool:
        return self.must_agree or len(self._sides) > 1

    def narrow(self, names: Sequence[str]) -> Sequence[str]:
        """The nodes among which the gang may choose, or none if too few agree. `names` has the best node first."""
        if not self.narrows:
            return names
        choices = [[name for name in names if name in group] for group in map(set, self._sufficient or self._sides)]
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
