"""Finds the jobs, names and schedules that a tree belongs to, for reports of missing files."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection
from typing import Any, NamedTuple

from coordination.queue.tables.definition import FOLDERS
from coordination.responses import FilesRole

OUTPUTS: FilesRole = "outputs"
SNAPSHOT: FilesRole = "snapshot"
LOGS: FilesRole = "logs"
INPUTS: FilesRole = "inputs"
NAME: FilesRole = "name"
SCHEDULE: FilesRole = "schedule"
DEFINITION: FilesRole = "definition"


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


# Tables with rows (seq, root), and which of the rows matter to a user: the inputs of a finished job do not, nor does a
# snapshot that a newer one has replaced.
_OF_JOBS = (
    (OUTPUTS, "outputs", "1"),
    (LOGS, "stored_logs", "1"),
    (INPUTS, "needed_files", "j.finished_ms IS NULL"),
    (SNAPSHOT, "saved_files", "j.finished_ms IS NULL AND t.n = (SELECT max(n) FROM saved_files WHERE seq = t.seq)"),
    (
        SNAPSHOT,
        "snapshot_trees",
        "(t.is_result OR j.state <> 'completed') AND t.n = (SELECT max(n) FROM snapshots WHERE seq = t.seq)",
    ),
)
_AMONG = "IN (SELECT value FROM json_each(?1))"
_ARRAYS = (
    f"SELECT '{INPUTS}', j.id, t.root FROM needed_files t JOIN arrays j ON j.seq = t.seq "  # noqa: S608 - constants
    "WHERE j.finished_ms IS NULL AND "
)


def _of_jobs(condition: str) -> list[str]:
    return [
        f"SELECT '{kind}', j.id, t.root FROM {table} t JOIN jobs j ON j.seq = t.seq "  # noqa: S608 - constants
        f"WHERE {matters} AND {condition}"
        for kind, table, matters in _OF_JOBS
    ]


_BY_ROOT = " UNION ".join(
    [
        *_of_jobs(f"t.root {_AMONG}"),
        f"{_ARRAYS} t.root {_AMONG}",
        f"SELECT '{NAME}', name || '@' || version, root FROM files WHERE root {_AMONG}",  # noqa: S608
        f"SELECT '{SCHEDULE}', name, json_extract(body, '$.job.working_dir') AS root FROM schedules "  # noqa: S608
        f"WHERE root {_AMONG}",
        f"SELECT '{DEFINITION}', folder, root FROM ({FOLDERS}) WHERE root {_AMONG}",  # noqa: S608
    ]
)
_BY_JOB = " UNION ".join([*_of_jobs("j.id = ?1"), f"{_ARRAYS} j.id = ?1"])


class FileOwners:
    """On the connection of a `QueueReader`. `run` executes a statement there."""

    def __init__(self, run: Callable[..., Any]) -> None:
        self._run = run

    def of_trees(self, roots: Collection[str]) -> list[Owner]:
        return [Owner(*row) for row in self._run(_BY_ROOT, (json.dumps(list(roots)),))]

    def of_job(self, id: str) -> list[Owner]:
        """The trees that a job or an array owns."""
        return [Owner(*row) for row in self._run(_BY_JOB, (id,))]

    def inputs_of(self, id: str) -> list[str]:
        """The trees that a job needs to start, also if it has finished. Those of a member are its array's."""
        query = (
            "SELECT root FROM needed_files WHERE seq IN "
            "(SELECT seq FROM jobs WHERE id = ?1 UNION ALL SELECT seq FROM arrays WHERE id = ?2)"
        )
        return [root for (root,) in self._run(query, (id, id.partition(".")[0]))]
