"""Finds the versions and jobs of a series that are beyond its kind's `keep`.

The leader reads this to see whether there is anything to delete. The state machine reads it again when it applies
`commands.Trim`, so whatever was claimed, pinned or tagged in between is safe.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from coordination.queue import origins
from coordination.queue.rows import RunStatement
from coordination.queue.tables.kept_jobs import IS_PINNED
from coordination.queue.tables.tree_refs import INPUTS, ROLES_OF_JOB_TABLES, TREE_REFS, recorded_by_jobs
from coordination.queue.versions.series import NO_LIMIT
from coordination.queue.versions.tracking import COMPLETED, UNSUCCESSFUL

AT_ONCE = 500  # versions of a name, and jobs of an outcome
_NEXT_NAME = "SELECT min(name) FROM lineage WHERE series = ? AND name > ?"
_VERSION_BEYOND = "SELECT version FROM lineage WHERE series = ? AND name = ? ORDER BY version DESC LIMIT 1 OFFSET ?"
_IS_READ = (
    "EXISTS (SELECT 1 FROM readings r WHERE r.name = f.name AND f.version BETWEEN r.first AND r.last) "  # noqa: S608
    f"OR EXISTS (SELECT 1 FROM {TREE_REFS} WHERE root = f.root AND role = '{INPUTS}' AND is_current)"
)
_OLD_VERSIONS = (
    "SELECT f.version FROM lineage l CROSS JOIN files f USING (name, version) "  # noqa: S608 - constants
    "WHERE l.series = ? AND l.name = ? AND l.version <= ? "
    f"AND f.tags IN ('', 'job-' || l.job, 'job-' || l.job || ' {origins.TAG}') AND NOT ({_IS_READ}) "
    f"AND NOT EXISTS (SELECT 1 FROM jobs j WHERE j.id = l.job AND {IS_PINNED}) ORDER BY l.version LIMIT ?"
)
_JOB_BEYOND = "SELECT place FROM tracked_jobs WHERE outcome = ? AND series = ? ORDER BY place DESC LIMIT 1 OFFSET ?"
# A loop continues from the records of its newest iteration, which may also be retried. Their keys share a prefix.
_IS_IN_NEWEST_ITERATION = (
    "coalesce(1 = instr("
    "coalesce(j.unique_key, (SELECT unique_key FROM arrays WHERE id = substr(j.id, 1, instr(j.id, '.') - 1))), "
    "(SELECT substr(unique_key, 1, length(unique_key) - length('last')) FROM jobs WHERE grp = j.grp "
    "AND grp >= 'loops/' AND grp < 'loops0' AND unique_key LIKE grp || '/%/last' ORDER BY seq DESC LIMIT 1)), 0)"
)
_OLD_JOBS = (
    "SELECT j.seq FROM tracked_jobs t CROSS JOIN jobs j USING (seq) "  # noqa: S608 - constants
    f"WHERE t.outcome = ? AND t.series = ? AND t.place <= ? AND NOT {IS_PINNED} "
    f"AND NOT {_IS_IN_NEWEST_ITERATION} ORDER BY t.place LIMIT ?"
)
_ATTEMPTS = "SELECT id, attempt FROM jobs WHERE seq IN (SELECT value FROM json_each(?1))"
# A working directory or an input may just have been uploaded again for a new job, so those are left to the nodes.
_RESULTS = recorded_by_jobs(*set(ROLES_OF_JOB_TABLES.values()) - {INPUTS})
_TIMES = "SELECT root FROM version_times WHERE name = ? AND version = ? AND root IS NOT NULL"


class Surplus(NamedTuple):
    names: list[str]  # all that the series has published
    versions: list[tuple[str, int]]  # to delete
    jobs: list[int]  # likewise, by number
    unused: list[str]  # the names with versions that stay only because a reader of ``@new`` has not used them


class Trimmed(NamedTuple):
    """The result of a `commands.Trim`."""

    deleted: int  # versions and jobs
    attempts: dict[str, int]  # the newest of each deleted job
    roots: list[str]  # of the versions, and of the jobs' results and logs; something else may still need them


def surplus(run: RunStatement, series: str, keep: int, used: Mapping[str, int]) -> Surplus:
    """`used` has the last version that all readers of ``@new`` have used, for the names that have such readers."""
    found = Surplus(list(_names(run, series)), [], [], [])
    for name in found.names:
        for (newest,) in run(_VERSION_BEYOND, (series, name, keep)).fetchall():
            last = min(newest, used.get(name, NO_LIMIT))
            found.versions.extend((name, old) for (old,) in run(_OLD_VERSIONS, (series, name, last, AT_ONCE)))
            if last < newest:
                found.unused.append(name)
    for outcome in (COMPLETED, UNSUCCESSFUL):
        for edge in run(_JOB_BEYOND, (outcome, series, keep)).fetchall():
            found.jobs.extend(seq for (seq,) in run(_OLD_JOBS, (outcome, series, *edge, AT_ONCE)))
    return found


def delete(run: RunStatement, found: Surplus, delete_jobs: Callable[[list[int]], None]) -> Trimmed:
    """`delete_jobs` spares a job that another one awaits."""
    numbers = (json.dumps(found.jobs),)
    attempts, roots = dict(run(_ATTEMPTS, numbers).fetchall()), {root for (root,) in run(_RESULTS, numbers)}
    for version in found.versions:
        roots.update(root for (root,) in run(_TIMES, version))  # its job may have been deleted while it was read
        rows = run("DELETE FROM files WHERE name = ? AND version = ? RETURNING root", version)
        roots.update(root for (root,) in rows)
    delete_jobs(found.jobs)
    for spared, _ in run(_ATTEMPTS, numbers).fetchall():
        del attempts[spared]
    return Trimmed(len(found.versions) + len(attempts), attempts, sorted(roots))


def _names(run: RunStatement, series: str) -> Iterator[str]:
    name = ""
    while name := run(_NEXT_NAME, (series, name)).fetchall()[0][0]:
        yield name
