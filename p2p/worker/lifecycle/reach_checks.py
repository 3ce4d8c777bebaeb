"""Refuses a confined job before it starts, with a message that names the path. Blocks.

The kernel keeps the node within the job's reach (`LocalJob.act`). It does not do that for the mounts of the job,
so they are checked here, when the job's folder is complete and no process can change it.
"""

from __future__ import annotations

import os

from p2p.snapshots.listing.places import SnapshotPlaces
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.hooks import Denied


def check_outputs(job: LocalJob) -> None:
    for denial in SnapshotPlaces(job).denials():
        raise Denied(f"its output {denial}")


def check_mounts(job: LocalJob) -> None:
    paths = [path for mount in job.launch.mounts for path in (mount.target, mount.scratch)]
    paths += job.launch.container.places_in_folder(job) if job.launch.container is not None else ()
    folder = os.path.realpath(job.folder)
    for path in paths:
        if not (real := os.path.realpath(path)).startswith(f"{folder}/"):
            raise Denied(f"{os.path.relpath(path, folder)!r} is needed for a mount, but a link leads it to {real!r}")


def cause_of(job: LocalJob, error: Exception) -> Denied | None:
    """Explains an error of the job's preparation, if the kernel has refused a path."""
    if job.reach is not None and isinstance(error, PermissionError):
        for path in (
            filename
            for filename in (error.filename, error.filename2)
            if isinstance(filename, str | bytes | os.PathLike)
        ):
            if denial := job.reach.denial(os.fsdecode(path), writing=True):
                return Denied(f"its files could not be prepared: {denial}")
    return None
