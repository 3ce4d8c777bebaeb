"""Finds the files that a job has created or changed in its private working directory. Blocks.

Before the job starts, `record_start` writes the size and inode change time (ctime) of every file to a manifest in the
attempt's folder. A program cannot set a ctime, so the comparison also finds files whose modification time was
preserved, and it finds moved files by their new paths. Environments, caches, inputs and declared outputs are never
entered. Ignore files do not apply, because they usually name exactly the results.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator, Set
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import NamedTuple

from coordination.migrations import attempt_folder
from p2p.job_folder import caches, image_layout
from p2p.job_folder.folder_layout import (
    CHECKPOINTS,
    FOLLOW,
    HUB_VIEW,
    JUPYTER,
    OUTPUTS,
    TEMPORARY,
    WORK,
)
from p2p.job_folder.folder_scan import (
    ENVIRONMENT_MARKS,
    NODE_MARKS,
    UNKNOWN,
    Stamp,
    read_manifest,
    walk,
    write_stamps,
)
from p2p.runner.containers import unkept
from p2p.snapshots.listing.places import keeps_project
from p2p.transfer.holes import LEAST_BYTES, data_bytes_at
from p2p.worker.attempt.local_job import LocalJob

MANIFEST = "work.manifest"
_KNOWN_FOLDERS = frozenset(
    (WORK, OUTPUTS, CHECKPOINTS, JUPYTER, image_layout.MIRROR, HUB_VIEW, TEMPORARY, attempt_folder.TEMPORARY, FOLLOW)
) | {unkept.COPIES}


class ChangedPath(NamedTuple):
    """A new or changed path, relative to the top of the working directory. A directory is one that cannot be read."""

    path: bytes
    size: int
    is_link: bool
    hole_bytes: int = 0

    @property
    def data_bytes(self) -> int:
        return self.size - self.hole_bytes


def start_folder(job: LocalJob) -> bytes:
    """The directory where the job starts, relative to the top of its working directory. Empty for the top."""
    cwd = job.spec.cwd if job.spec.working_dir else None
    return _normal(os.fsencode(cwd)) if cwd else b""


def record_start(job: LocalJob) -> None:
    if not job.spec.has_work_folder:
        return
    found = {path: stamp.last_change for path, stamp in _results(job)}
    write_stamps(f"{job.directory}/{MANIFEST}", found, has_others=bool(job.spec.inputs))


def changes(job: LocalJob) -> Iterator[ChangedPath]:
    for path, stamp in changed(job):
        size = stamp.size if stamp.is_file else 0
        hole_bytes = 0
        if size >= LEAST_BYTES:
            with suppress(OSError):
                hole_bytes = max(size - data_bytes_at(job.work / os.fsdecode(path)), 0)
        yield ChangedPath(path, size, stamp.is_link, hole_bytes)


def changed(job: LocalJob, is_wanted: Callable[[bytes], bool] = lambda path: True) -> Iterator[tuple[bytes, Stamp]]:
    """The files and symbolic links that differ from the manifest, without core dumps."""
    if not job.spec.has_work_folder or job.started_ms is None:
        return
    wanted = ((path, stamp) for path, stamp in _results(job) if is_wanted(path))
    if (first := next(wanted, None)) is None:
        return
    before = read_manifest(f"{job.directory}/{MANIFEST}", sys.maxsize)
    for path, stamp in chain([first], wanted):
        if not isinstance(before, dict):  # there is no manifest; the job may have deleted it
            is_changed = stamp.ctime_ns >= job.started_ms * 1_000_000
        else:
            is_changed = before.get(path) != stamp.last_change
        if is_changed and not (
            caches.has_name_of_core_dump(path) and caches.is_core_dump(job.work / os.fsdecode(path))
        ):
            yield path, stamp


def strays(job: LocalJob, since_ns: int | None = None) -> Iterator[ChangedPath]:
    """The files that a job wrote into its inputs or into directories beside its working directory, relative to the
    attempt's folder. Writes to a mounted input are in the overlay's scratch directory."""
    if not job.spec.has_work_folder or job.started_ms is None:
        return
    since_ns = since_ns or job.started_ms * 1_000_000 + 1
    for top in [*_beside_work(job), *(job.work / path for path in job.spec.inputs)]:
        if not os.path.islink(top):  # noqa: PTH114 - Path raises EACCES
            start = os.fsencode(os.path.relpath(top, job.folder)) + b"/"
            for path, stamp, _ in walk(top, skips=lambda path, name: False, is_foreign=lambda path, names: False):
                # An input keeps its mtime, which may be in the future. A change of its mode alone is no write.
                if stamp.is_file and min(stamp.mtime_ns, stamp.ctime_ns) >= since_ns:
                    yield ChangedPath(start + path, stamp.size, is_link=False)


def _beside_work(job: LocalJob) -> list[Path]:
    """The directories in the attempt's folder that have no purpose of their own."""
    with suppress(OSError), os.scandir(job.directory) as entries:
        unknown = (entry for entry in entries if entry.name not in _KNOWN_FOLDERS)
        return [job.folder / entry.name for entry in unknown if entry.is_dir(follow_symlinks=False)]
    return []


def _results(job: LocalJob) -> Iterator[tuple[bytes, Stamp]]:
    """Every file, symbolic link and unreadable directory that could be a result."""
    excluded, start = _excluded(job), start_folder(job) + b"/"

    def skips(path: bytes, name: bytes) -> bool:
        return caches.is_cache(name) or path in excluded

    def is_foreign(path: bytes, names: Set[bytes]) -> bool:
        """Whether it is an environment, a tagged cache, a target of ``pip install`` or a node's data folder."""
        is_marked = not ENVIRONMENT_MARKS.isdisjoint(names) or names >= NODE_MARKS
        return not start.startswith(path + b"/") and (
            is_marked or any(name.endswith(caches.INSTALLED) for name in names)
        )

    if b"" not in excluded and not os.path.islink(job.work):  # noqa: PTH114 - Path raises EACCES
        for path, stamp, is_unreadable in walk(job.work, skips=skips, is_foreign=is_foreign):
            if is_unreadable or stamp.is_link or (stamp.is_file and stamp is not UNKNOWN):
                yield path, stamp


def _excluded(job: LocalJob) -> set[bytes]:
    """The paths of inputs, ``.env`` files, declared outputs and followed folders."""
    if keeps_project(job):
        return {b""}
    inputs, declared = [*job.spec.inputs, *job.spec.env_files], [*job.spec.output_paths, *job.spec.follows]
    start = start_folder(job) or b"."
    declared = [
        os.path.relpath(image_layout.on_host(job, path), job.cwd) if path[0] == "/" else path for path in declared
    ]
    return {_normal(os.fsencode(path)) for path in inputs} | {_normal(start + b"/" + os.fsencode(p)) for p in declared}


def _normal(path: bytes) -> bytes:
    path = os.path.normpath(path)
    return b"" if path == b"." else path
