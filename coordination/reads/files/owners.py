"""Finds the jobs, names and schedules that a tree belongs to, for reports of missing files."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection
from typing import Any, NamedTuple

from coordination.queue.tables.tree_refs import DEFINITION, INPUTS, NAME, SCHEDULE, SNAPSHOT, TREE_REFS
from coordination.responses import FilesRole

_OWNERS = f"SELECT role, owner, root FROM {TREE_REFS} WHERE is_current"  # noqa: S608 - a constant
_OF_IDS = "seq NOT NULL AND seq IN (SELECT seq FROM jobs WHERE id = ?1 UNION ALL SELECT seq FROM arrays WHERE id = ?2)"


class Owner(NamedTuple):
    """`id` names a job, an array, a schedule or a folder of the definition, or is ``name@version``. `kind` is the
    tree's role for that owner."""

    kind: FilesRole
    id: str
    root: str

    @property
    def subject(self) -> str:
        """The tree as its job's record calls it."""
        return {SNAPSHOT: "snapshot files", INPUTS: "working directory or inputs"}.get(self.kind, self.kind)

    def __str__(self) -> str:
        if self.kind == NAME:
            return self.id
        if self.kind == DEFINITION:
            return f"folder {self.id} of the applied jobs.yaml"
        if self.kind == SCHEDULE:
            return f"working directory of schedule {self.id}"
        return f"{self.subject} of {self.id}"


class FileOwners:
    """On the connection of a `QueueReader`. `run` executes a statement there."""

    def __init__(self, run: Callable[..., Any]) -> None:
        self._run = run

    def of_trees(self, roots: Collection[str]) -> list[Owner]:
        query = f"{_OWNERS} AND root IN (SELECT value FROM json_each(?))"  # noqa: S608 - a constant
        return sorted({Owner(*row) for row in self._run(query, (json.dumps(list(roots)),))})

    def of_job(self, id: str) -> list[Owner]:
        """The trees that a job or an array owns."""
        return sorted({Owner(*row) for row in self._run(f"{_OWNERS} AND {_OF_IDS}", (id, id))})

    def inputs_of(self, id: str) -> list[str]:
        """The trees that a job needs to start, also if it has finished. Those of a member are its array's."""
        query = f"SELECT root FROM {TREE_REFS} WHERE role = '{INPUTS}' AND {_OF_IDS}"  # noqa: S608 - constants
        return [root for (root,) in self._run(query, (id, id.partition(".")[0]))]
