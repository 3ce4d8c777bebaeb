"""The one list of what refers to stored trees. A tree is needed exactly if the view `TREE_REFS` has a row for it.

Its columns are the `root`, the tree's `role` for its `owner`, the owner's `seq` if it is a job or an array, and
`is_current`: whether a user would miss the tree. docs/internals/files.md has the design.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from coordination.queue.tables.definition import FOLDERS
from coordination.queue.tables.snapshots import SET_ASIDE

NAME: Final = "name"  # its owner is NAME@VERSION
OUTPUTS: Final = "outputs"
SNAPSHOT: Final = "snapshot"
EARLIER: Final = "earlier snapshot"
INPUTS: Final = "inputs"
LOGS: Final = "logs"
TIMES: Final = "modification times"
SCHEDULE: Final = "schedule"
DEFINITION: Final = "definition"


class _Source(NamedTuple):
    """A table `s` with the column ``root``, and expressions for its rows. Without `owner`, they belong to a ``seq``."""

    role: str
    table: str
    is_needed: str = "1"
    is_current: str = "1"
    owner: str = ""

    @property
    def rows(self) -> str:
        # SQLite merges a view into a query only if each column has the same type in all of its parts.
        return (
            f"SELECT CAST('{self.role}' AS TEXT) AS role, CAST({self.owner or _ID} AS TEXT) AS owner, s.root AS root, "  # noqa: S608 - constants
            f"{'CAST(NULL AS INTEGER)' if self.owner else 's.seq'} AS seq, CAST({self.is_current} AS INTEGER) "
            f"AS is_current FROM {self.table} s WHERE s.root <> '' AND {self.is_needed}"
        )


def _if_job(condition: str) -> str:
    return f"EXISTS (SELECT 1 FROM jobs WHERE seq = s.seq AND ({condition}))"  # noqa: S608 - constants


_ID = "coalesce((SELECT id FROM jobs WHERE seq = s.seq), (SELECT id FROM arrays WHERE seq = s.seq))"
_VERSION = "name || '@' || version"
_JOB_IS_UNFINISHED = _if_job("finished_ms IS NULL")
_ARRAY_IS_UNFINISHED = "EXISTS (SELECT 1 FROM arrays WHERE seq = s.seq AND finished_ms IS NULL)"
_IS_NEWEST = "n = (SELECT max(n) FROM snapshots WHERE seq = s.seq)"
_IS_FIRST = f"(is_result OR state <> 'completed') AND {_IS_NEWEST}"
_WHOLE_JOB = "(SELECT requires ->> '$.part_of[0]' FROM shapes WHERE shape = jobs.shape)"
_IS_PART_OF_UNFINISHED_JOB = " OR ".join(
    f"EXISTS (SELECT 1 FROM {table} AS whole WHERE whole.id = {_WHOLE_JOB} AND whole.finished_ms IS NULL)"  # noqa: S608
    for table in ("jobs", "arrays")
)
# An unfinished job needs its snapshots, and so does a failed one, whose retry may fall back. A cancelled job needs the
# first and any newer ones, and a completed job its last checkpoints. A completed component needs the first while
# its job is unfinished, because it resumes if a component that it needs restarts.
# If the snapshots of a failed job were never ranked, the files of all but the first are already deleted.
_IS_KEPT = (
    f"finished_ms IS NULL OR (state = 'failed' AND {SET_ASIDE} IS NOT NULL) "
    f"OR (state = 'cancelled' AND {SET_ASIDE} <> '') OR {_IS_FIRST} "
    f"OR ({_IS_NEWEST} AND ({_IS_PART_OF_UNFINISHED_JOB}))"
)
_TABLES = (  # the most important first
    _Source(NAME, "files", owner=_VERSION),
    _Source(NAME, "withdrawn_versions", is_current="0", owner=_VERSION),
    _Source(TIMES, "version_times", is_current="0", owner=_VERSION),
    _Source(OUTPUTS, "outputs"),
    _Source(SNAPSHOT, "snapshot_trees", _if_job(_IS_KEPT), _if_job(_IS_FIRST)),
    _Source(SNAPSHOT, "saved_files", _JOB_IS_UNFINISHED, "n = (SELECT max(n) FROM saved_files WHERE seq = s.seq)"),
    _Source(EARLIER, "attempt_trees", _if_job("attempt > s.attempt"), is_current="0"),
    _Source(INPUTS, "needed_files", is_current=f"{_JOB_IS_UNFINISHED} OR {_ARRAY_IS_UNFINISHED}"),
    _Source(LOGS, "stored_logs"),
    _Source(TIMES, "output_times", is_current="0"),
)
# These roots are inside JSON and have no index, so a statement extracts them once.
_ONCE = "(WITH once AS MATERIALIZED (SELECT name, CAST(root AS TEXT) AS root FROM ({})) SELECT * FROM once)"
_SCHEDULED = (
    "SELECT name, value AS root FROM schedules, json_each(json_extract(body, '$.job.working_dir', '$.job.project'))"
)
_FOLDERS = (
    _Source(DEFINITION, _ONCE.format(FOLDERS), owner="name"),
    _Source(SCHEDULE, _ONCE.format(_SCHEDULED), owner="name"),
)

TREE_REFS = f"({' UNION ALL '.join(source.rows for source in (*_TABLES, *_FOLDERS))})"
TABLES = tuple(source.table for source in _TABLES)
ROLES_OF_JOB_TABLES = {source.table: source.role for source in _TABLES if not source.owner}
# The roots after ?1 that may be needed, in order. Unlike the view, it reads each index only as far as a LIMIT requires.
CANDIDATES = " UNION ".join(f"SELECT root FROM {source.table} WHERE root > ?1" for source in (*_TABLES, *_FOLDERS))  # noqa: S608


def recorded_by_jobs(*roles: str) -> str:
    """A query for the roots that deleting these roles of the jobs ?1 (a JSON list of numbers) may free. It includes
    trees that those jobs have stopped needing, because the nodes may still have them."""
    return " UNION ".join(
        f"SELECT root FROM {table} WHERE seq IN (SELECT value FROM json_each(?1)) AND root <> ''"  # noqa: S608
        for table, role in ROLES_OF_JOB_TABLES.items()
        if role in roles
    )
