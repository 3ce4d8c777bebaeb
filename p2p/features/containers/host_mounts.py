"""Decides which of the host's paths are mounted into a job's container. Blocks.

The engine resolves a source later, and with more rights than the job. So a source must be a path of which the job's
user can replace no part, and may therefore be a directory above the one that the job has named.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator, Sequence
from pathlib import Path

from p2p.features.containers.engines import ContainerMount
from p2p.system.job_user import JobUser, acting
from p2p.system.reach import Reach, outside
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.hooks import Denied


def for_job(job: LocalJob, paths: Sequence[str]) -> tuple[ContainerMount, ...]:
    """The mounts for those of these paths that exist on the host. Raises Denied."""
    if job.reach is None:
        return tuple(ContainerMount(path, path) for path in shared_paths(paths, job.user))
    with acting(job.user):
        there = [Path(os.path.normpath(path)) for path in paths if os.path.exists(path)]  # noqa: PTH110 - no EACCES
    mounts = (mount for path in there if path != Path("/") for mount in _confined(job.reach, path))
    return tuple({mount.target: mount for mount in mounts}.values())


def _confined(reach: Reach, path: Path) -> Iterator[ContainerMount]:
    """A source has no links, and is not below a folder that jobs can write. `path` may lead to it through links."""
    real = Path(os.path.realpath(path))
    if not reach.allows(str(real)):
        raise Denied(f"its container cannot get a path of the host: {outside(str(path), str(real))}")
    top = next((ancestor for ancestor in reversed((real, *real.parents)) if str(ancestor) in reach.write), None)
    if top is None:
        if not (real.is_dir() or real.is_file()):  # a socket works through a read-only mount too
            raise Denied(f"its container cannot get {path}, which is neither a file nor a directory")
        yield ContainerMount(str(real), str(path), writable=False)
        return
    yield ContainerMount(str(top), str(top))
    for alias in (ancestor for ancestor in (path, *path.parents) if os.path.realpath(ancestor) == str(top)):
        if not alias.is_relative_to(top):
            yield ContainerMount(str(top), str(alias))


def shared_paths(paths: Sequence[str], user: JobUser | None) -> tuple[str, ...]:
    """What to mount so that the container has those of these paths that exist on the host."""
    with acting(user):
        there = [Path(os.path.normpath(path)) for path in paths if os.path.exists(path)]  # noqa: PTH110 - no EACCES
        if user is not None:
            there = [_not_replaceable(path.resolve(), user) for path in there]
    return tuple(str(path) for path in there if path != Path("/"))


def _not_replaceable(path: Path, user: JobUser) -> Path:
    """The path, or its highest ancestor that the user can change."""
    for folder in reversed(path.parents):
        status = folder.stat()
        if status.st_uid == user.uid or status.st_mode & (stat.S_IWGRP | stat.S_IWOTH):
            return folder
    return path
