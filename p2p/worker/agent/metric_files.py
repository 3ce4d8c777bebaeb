"""Finds the files with metrics that an attempt has written. Blocks.

They may be in its output and checkpoint directories, in its declared outputs, or anywhere in a working directory that
is its own. Files that were uploaded, given as inputs or restored from an earlier attempt count only once they change.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress

import msgpack

from p2p.files.content import read_fully
from p2p.job_user import acting
from p2p.worker.agent.changes import changes, has_work_folder
from p2p.worker.allocations import LocalJob
from p2p.worker.job_metrics.collector import is_metric_file
from p2p.worker.report_file import opened
from p2p.worker.snapshots.places import DECLARED, Place, Places, list_place

MANIFEST = "metrics.manifest"  # in the attempt's folder: the files that were in its places before it started
MOST_MANIFEST_BYTES = 16 << 20
# Where Lightning and PyTorch write their logs by default, and what shows that a folder has some.
DEFAULT_FOLDERS = {"lightning_logs": "version_*", "runs": "*/*tfevents*"}

Version = tuple[int, int]  # a file's modification time and size


def record_start(job: LocalJob) -> None:
    """Call when the job's places are restored, before its process starts. Raises OSError."""
    with acting(job.user):
        if found := _versions(_in_places(Places(job).all)):
            (job.folder / MANIFEST).write_bytes(msgpack.packb(found))


def find(job: LocalJob) -> list[str]:
    """The paths of the files, oldest first."""
    places = Places(job).all
    if not has_work_folder(job) and job.cwd in (job.folder, job.work):
        places.append(Place(DECLARED, job.cwd, is_project=True))
    with acting(job.user):
        undeclared = (os.fsencode(job.work) + b"/" + change.path for change in changes(job))
        found = _versions(_in_places(places)) | _versions(undeclared)
        before = _read_manifest(job) if found else {}
    return [
        os.fsdecode(path)
        for path in sorted(found, key=lambda path: (found[path], path))
        if found[path] != before.get(path)
    ]


def in_shared_directory(job: LocalJob) -> str | None:
    """The warning for a job that runs in a directory of the host, if logs have appeared there since it started. They
    may belong to other jobs, so they are not read."""
    if job.description.get("working_dir") or not job.description.get("cwd") or job.started_ms is None:
        return None
    declared = {path.partition("/")[0] for path in job.description.get("output_paths") or ()}
    for name, pattern in DEFAULT_FOLDERS.items():
        if declared & {name, "."}:
            continue
        with acting(job.user), suppress(OSError):
            folder = job.cwd / name
            if folder.stat().st_mtime_ns >= job.started_ms * 1_000_000 and any(folder.glob(pattern)):
                return (
                    f"the files in {name}/ are not read, because other jobs may write to the same directory. Submit "
                    f"with {'--outputs ' + name if job.description.get('slurm') else '--working-dir .'} to read them"
                )
    return None


def _in_places(places: list[Place]) -> Iterator[bytes]:
    for place in places:
        for path in list_place(place):
            yield os.fsencode(place.path) + path[len(place.prefix) :]


def _versions(paths: Iterator[bytes]) -> dict[bytes, Version]:
    found = {}
    for path in paths:
        if is_metric_file(os.fsdecode(path.rpartition(b"/")[2])):
            with suppress(OSError):
                status = os.lstat(path)
                found[path] = (status.st_mtime_ns, status.st_size)
    return found


def _read_manifest(job: LocalJob) -> dict[bytes, Version]:
    with opened(job.folder / MANIFEST) as handle, suppress(OSError, ValueError, TypeError):
        if handle is not None:
            size = min(os.fstat(handle).st_size, MOST_MANIFEST_BYTES)
            return dict(msgpack.unpackb(read_fully(handle, size, 0), use_list=False))
    return {}
