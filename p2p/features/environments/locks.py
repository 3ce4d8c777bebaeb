"""The lock files that a build writes. Pure.

`p2pctl run` brings them back, as a shell would leave them, so the project's next job has them in its working directory.
They only record what the build has installed, so that job uses the same result.
"""

from __future__ import annotations

import os

from coordination.jobs.values.environment_files import LOCKS
from p2p.features.environments.project import Project
from p2p.features.environments.result import BuildResult
from p2p.transfer.tree import Entry, Tree

_NAMES = frozenset(map(os.fsencode, LOCKS.values()))


def missing_from(project: Project, result: BuildResult) -> list[Entry]:
    """The result's lock files that the project lacks, or has in another version."""
    return [lock for lock in _of(result) if project.entries.get(lock.path) != lock]


def without_uploaded(project: Project, result: BuildResult) -> BuildResult:
    """The result without the lock files that the project has, so that those keep their modification times."""
    if not (uploaded := {lock for lock in _of(result) if project.entries.get(lock.path) == lock}):
        return result
    entries = tuple(entry for entry in result.private.entries if entry not in uploaded)
    return result._replace(private=Tree(entries, result.private.raw + b" without locks"))


def is_lock(path: bytes) -> bool:
    return path.rpartition(b"/")[2] in _NAMES


def _of(result: BuildResult) -> list[Entry]:
    return [entry for entry in result.private.entries if entry.is_file and is_lock(entry.path)]
