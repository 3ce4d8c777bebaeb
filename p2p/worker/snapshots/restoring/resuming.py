"""Gives an attempt the arguments of `resume_with`, if it is restored from a snapshot that has their paths.

A snapshot also contains the files that were in the outputs before the first attempt. That attempt did not resume from
them, so no later attempt does.
"""

from __future__ import annotations

import os
from collections.abc import Mapping

from coordination import job_warnings
from coordination.job_warnings import JobWarning
from coordination.jobs.ids import id_time_ms
from p2p.transfer.content import hash_file
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.reports.small_files import opened
from p2p.worker.snapshots.places import SnapshotPlaces
from p2p.worker.snapshots.restore import Contents
from p2p.worker.snapshots.restoring.resume_choice import RestoredSaves, choose
from p2p.worker.workspace.image_layout import program_folder


def may_resume(job: LocalJob) -> bool:
    return bool(job.spec.resume_with and (job.spec.snapshots or job.spec.checkpoints))


def initial_files(job: LocalJob) -> dict[bytes, bytes]:
    """The contents, as in an `Entry`, of the files that the job's upload, setup and sources have put into its outputs.
    Call it before the snapshot is restored. Blocks."""
    if not (job.spec.working_dir or job.spec.sources or job.spec.image_start):
        return {}
    return job.act(_initial_files, SnapshotPlaces(job))


def _initial_files(places: SnapshotPlaces) -> dict[bytes, bytes]:
    found = {}
    private = list(filter(places.is_private, places.declared))
    for path, stamp in places.list().items():
        if not stamp.is_directory and any(place.holds(path) for place in private):
            found[path] = _content(places.locate(path), is_file=stamp.is_file)
    return found


def _content(path: bytes, *, is_file: bool) -> bytes:
    if not is_file:
        return os.readlink(path) if os.path.islink(path) else b""  # noqa: PTH114, PTH115 - the path is bytes
    with opened(os.fsdecode(path)) as handle:
        return b"" if handle is None else hash_file(handle)[1]


def choose_arguments(
    job: LocalJob, contents: Contents, initial: Mapping[bytes, bytes]
) -> tuple[list[str], list[JobWarning]]:
    """Returns the arguments to append to the command, or else a warning that says why there are none. Blocks."""
    saved = _saved_files(job, contents, initial)
    spec = job.spec
    arguments, lacks = choose(spec.resume_with, spec.output_paths, program_folder(spec), saved)
    if lacks and (not job.rank or spec.restore == "own"):
        warning = job_warnings.NOT_RESUMED_WITH(f"the restored snapshot has {lacks}", attempt=job.attempt)
        return arguments, [warning]
    return arguments, []


def _saved_files(job: LocalJob, contents: Contents, initial: Mapping[bytes, bytes]) -> RestoredSaves:
    """In a directory of the host, only its age shows that a file is not the job's."""
    places = SnapshotPlaces(job)
    on_host = [place for place in places.declared if not places.is_private(place)]
    submitted_ns = (id_time_ms(job.id.partition(".")[0]) or 0) * 1_000_000

    def is_initial(path: bytes, time_ns: int) -> bool:
        if path in initial:
            return path in contents.entries and contents.entries[path].content == initial[path]
        return 0 < time_ns < submitted_ns and any(place.holds(path) for place in on_host)

    files = {path: time for path, time in contents.newest.items() if not is_initial(path, time)}
    return RestoredSaves(files, {path: entry.content for path, entry in contents.entries.items() if entry.is_link})
