"""Finds the *consumers* of a step: the completed jobs and arrays that have received its outputs through `from`.

When a fetched step is deleted for space, its consumers give up those files too. A shell only looks at the files, and
`best` takes one run of an array because that run is valuable. Neither consumes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from coordination.queue import specs

_NEEDING = "SELECT seq FROM needed_files WHERE root = ?"
_COMPLETED_JOB = "SELECT spec FROM jobs WHERE seq = ? AND state = 'completed'"
_COMPLETED_ARRAY = "SELECT template FROM arrays WHERE seq = ? AND state = 'completed'"


class Consumers:
    """For one query of a `QueueReader`, because it remembers what it has read. `run` executes a statement."""

    def __init__(self, run: Callable[..., Any]) -> None:
        self._run = run
        self._consumed: dict[int, set[str]] = {}  # by the number of a job or an array

    def of_tree(self, root: str) -> list[int] | None:
        """The numbers of the consumers of a tree, or None if any other job needs the tree."""
        needing = [seq for (seq,) in self._run(_NEEDING, (root,))]
        return needing if all(root in self._consumed_by(seq) for seq in needing) else None

    def _consumed_by(self, seq: int) -> set[str]:
        if seq not in self._consumed:
            found = [specs.parsed(spec) for (spec,) in self._run(_COMPLETED_JOB, (seq,))]
            found += [specs.of_template(template) for (template,) in self._run(_COMPLETED_ARRAY, (seq,))]
            sources = (
                source for spec in found if not spec.get("interactive") for source in spec.get("from", {}).values()
            )
            by_rank = (
                ranks for source in sources if not source.get("best") for ranks in source.get("trees", {}).values()
            )
            self._consumed[seq] = {root for ranks in by_rank for root in ranks.values()}
        return self._consumed[seq]
