"""Attempts whose process has exited, and whose files are still being stored and copied. Pure.

Such a job stays `running` until its outputs are safe, but placement gives its resources to the next job. Workers list
these attempts with their capacity (`p2p.worker.agent.exits`), so a new leader learns of them from the first claim.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

from coordination.jobs.records import FileTree, StoringMember
from coordination.queue.tables.files import Outputs


class Exit(NamedTuple):
    """`outputs` and `project` are the trees that its result will probably name, once its node can serve them."""

    job: str
    attempt: int
    rank: int = 0
    gpus: tuple[str, ...] = ()
    holds_resources: bool = False  # because the files of too many earlier attempts are waiting on its node
    outputs: Outputs | None = None
    project: Outputs | None = None

    @staticmethod
    def of(row: Iterable[Any]) -> Exit:
        """Decodes a row. Further fields are from a later release."""
        job, attempt, rank, gpus, holds_resources, outputs, project, *_ = row
        trees = (tree and Outputs(*tree) for tree in (outputs, project))
        return Exit(job, attempt, rank, tuple(gpus), holds_resources, *trees)

    def shown(self, worker: str) -> StoringMember:
        outputs, project = (
            tree and FileTree(root=tree.root, size=tree.size, files=tree.files) for tree in (self.outputs, self.project)
        )
        return StoringMember(
            rank=self.rank, worker=worker, holds_resources=self.holds_resources, outputs=outputs, project=project
        )
