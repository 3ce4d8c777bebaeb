"""A file with the journal level (`coordination.releases`) that each voter announced last.

Gossip knows nothing of a voter that has been down since this node started. Without the file such a voter would count as
one of the previous release, and the cluster could not use what this release has added until it returned.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from config.atomic_files import write_atomically
from coordination.releases import PREVIOUS_LEVEL
from p2p.system.ids import NodeId


class VoterLevels:
    """A missing or unreadable file counts as empty. Without a `path` the levels are kept in memory only."""

    def __init__(self, path: Path | None) -> None:
        self._path = path
        self._levels: dict[NodeId, int] = {}
        if path is not None:
            with suppress(OSError, ValueError, TypeError, AttributeError):
                self._levels = {NodeId(node): int(level) for node, level in json.loads(path.read_bytes()).items()}

    def last(self, node: NodeId) -> int:
        """The level that a voter announced last, or that of the previous release if it was never seen."""
        return self._levels.get(node, PREVIOUS_LEVEL)

    def knows(self, levels: Mapping[NodeId, int]) -> bool:
        return levels.items() <= self._levels.items()

    def note(self, levels: Mapping[NodeId, int]) -> None:
        """Replaces the stored levels, so that former voters are forgotten. Blocks."""
        self._levels = dict(levels)
        if self._path is not None:
            write_atomically(self._path, json.dumps(self._levels).encode())
