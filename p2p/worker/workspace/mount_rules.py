"""Whether a job can have overlay mounts, whatever its host allows. Pure."""

from __future__ import annotations

from pathlib import Path

from coordination.jobs.limits import INPUT_MODE
from p2p.transfer.tree import Tree
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.folders import overlays

MOUNTS = "mounts"  # in an attempt's folder: the scratch directories of its overlays


def mode_of(job: LocalJob) -> str:
    return job.spec.env.get(INPUT_MODE, "auto")


def next_scratch(job: LocalJob) -> Path:
    return job.folder / MOUNTS / str(len(job.launch.mounts))


def obstacle_in_job(job: LocalJob, mode: str) -> str:
    """Why this job cannot have overlays on any host, or ""."""
    if job.user is not None:
        return f"jobs on this node run as the user {job.user.name}"
    if job.spec.image:
        return "the job runs in a container"
    if mode == "auto" and (program := overlays.incompatible_program(job.spec.command)):
        return f"the command uses {program}"
    return ""


def obstacle_to_input(job: LocalJob, path: str, tree: Tree, mode: str) -> str:
    """Why this job's input cannot be an overlay on any host, or ""."""
    for other in job.spec.inputs:
        if other != path and (path.startswith(f"{other}/") or _holds(tree, path, other)):
            return f"it overlaps the input {other!r}"
    return obstacle_in_job(job, mode)


def _holds(tree: Tree, path: str, other: str) -> bool:
    """Whether the input at `path` has anything at `other`, or a file or link above it."""
    if not f"{other}/".startswith(f"{path}/"):
        return False
    inside = f"{other}/"[len(path) + 1 :].encode()
    below = (entry.path + b"/" for entry in tree.entries)
    return tree.is_single_file or any(prefix.startswith(inside) or inside.startswith(prefix) for prefix in below)
