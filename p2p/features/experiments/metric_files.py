"""Finds the files with metrics that an attempt has written. Blocks.

They may be in its output and checkpoint directories, in its declared outputs, or anywhere in a working directory that
is its own. Files that were uploaded, given as inputs or restored from an earlier attempt count only once they change.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress

import msgpack

from p2p.features.experiments.metrics import best_files, file_sources, saved_values
from p2p.features.experiments.metrics.collector import MOST_FILES
from p2p.features.experiments.metrics.file_sources import is_metric_file
from p2p.job_folder.folder_scan import UNKNOWN, Stamp, read_manifest, walk
from p2p.snapshots import names
from p2p.snapshots.listing.places import DECLARED, Listing, SnapshotPlace, SnapshotPlaces, list_place
from p2p.snapshots.restored import Contents
from p2p.system.job_user import acting
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.outputs import changes

MANIFEST = "metrics.manifest"  # in the attempt's folder: the files that were in its places before it started
INHERITED = "metrics.inherited"  # likewise: the history of its snapshot, and checksums of what was restored
# Where Lightning and PyTorch write their logs by default, and what shows that a folder has some.
DEFAULT_FOLDERS = {"lightning_logs": "version_*", "runs": "*/*tfevents*"}

Version = tuple[int, int]  # `Stamp.last_write`


def record_start(job: LocalJob, contents: Contents | None = None) -> None:
    """Call when the job's places are restored, before its process starts. Raises OSError."""
    job.act(_record_start, job, contents)


def _record_start(job: LocalJob, contents: Contents | None) -> None:
    if found := _versions(_in_places(SnapshotPlaces(job).all)):
        (job.folder / MANIFEST).write_bytes(msgpack.packb(found))
    if contents is not None and contents.metric_values:
        checksums = file_sources.checksums(_oldest_first(found), MOST_FILES)
        by_path = {os.fsencode(path): sums for path, sums in checksums.items()}
        (job.folder / INHERITED).write_bytes(
            msgpack.packb([contents.metric_values, by_path, best_files.restored(contents)])
        )


def inherited(job: LocalJob) -> tuple[saved_values.History | None, dict[str, bytes], best_files.BestFiles | None]:
    """What `record_start` has noted for the attempt's `MetricCollector`. The history is None if there is none."""
    with acting(job.user), suppress(OSError, ValueError, TypeError, AttributeError):
        packed, checksums, best = read_manifest(job.folder / INHERITED)
        versions = {bytes(path): (int(at), int(size), bytes(content)) for path, (at, size, content) in best.items()}
        values, sums = (
            saved_values.unpacked(packed),
            {os.fsdecode(path): bytes(sums) for path, sums in checksums.items()},
        )
        suspects = [best_files.Replaced(bytes(path), int(attempt)) for path, attempt in msgpack.unpackb(packed)[2:3]]
        return values, sums, best_files.BestFiles(job, versions, *suspects)
    return None, {}, None


def find(job: LocalJob) -> list[str]:
    """The paths of the files, oldest first."""
    return job.act(_find, job)


def _find(job: LocalJob) -> list[str]:
    places = SnapshotPlaces(job).all
    if not job.spec.has_work_folder and job.cwd in (job.folder, job.work):
        followed = {DECLARED + b"/" + os.fsencode(path) for path in job.spec.follows}
        places.append(SnapshotPlace(DECLARED, job.cwd, followed, is_project=True))
    changed = changes.changed(job, _has_metric_name)
    undeclared = ((os.fsencode(job.work) + b"/" + path, stamp) for path, stamp in changed)
    found = _versions(_in_places(places)) | _versions(undeclared)
    before = _manifest(job, MANIFEST) if found else {}
    new = {path: version for path, version in found.items() if version != before.get(path)}
    received = _received(job, new) if new else set()
    return [path for path in _oldest_first(new) if os.fsencode(path) not in received]


def _received(job: LocalJob, versions: Mapping[bytes, Version]) -> set[bytes]:
    """The files that the job got, and has only moved, linked or given other permissions. Age alone does not show that,
    because a job's own file may come from an archive, or from a file system with another clock."""
    try:
        prepared_ns = (job.folder / changes.MANIFEST).lstat().st_mtime_ns
    except OSError:  # the job got no files
        return set()
    old = {path: size for path, (written_ns, size) in versions.items() if written_ns < prepared_ns}
    if not old:
        return set()
    known = {(_name(path), size) for path, size in _sizes_at_start(job) if _has_metric_name(path)}
    return {path for path, size in old.items() if (_name(path), size) in known}


def _sizes_at_start(job: LocalJob) -> Iterator[tuple[bytes, int]]:
    """The paths and sizes of the files that were uploaded, restored or given as inputs."""
    with suppress(TypeError, ValueError, OverflowError):  # the job can write to the manifests
        for path, (size, _) in _manifest(job, changes.MANIFEST).items():
            yield os.fsencode(path), int(size)
        for path, (_, size) in _manifest(job, MANIFEST).items():
            yield os.fsencode(path), int(size)
    for folder in job.spec.inputs:
        for found in walk(job.work / folder, skips=lambda path, name: False, is_foreign=lambda path, names: False):
            yield found.path, found.stamp.size


def _manifest(job: LocalJob, name: str) -> dict[bytes, tuple[int, int]]:
    found = read_manifest(job.folder / name)
    return found if isinstance(found, dict) else {}


def _oldest_first(versions: Mapping[bytes, Version]) -> list[str]:
    return [os.fsdecode(path) for path in sorted(versions, key=lambda path: (versions[path], path))]


def in_shared_directory(job: LocalJob) -> str | None:
    """The warning for a job that runs in a directory of the host, if logs have appeared there since it started. They
    may belong to other jobs, so they are not read."""
    if job.spec.working_dir or not job.spec.cwd or job.started_ms is None:
        return None
    declared = {path.partition("/")[0] for path in job.spec.output_paths}
    for name, pattern in DEFAULT_FOLDERS.items():
        if declared & {name, "."}:
            continue
        with suppress(OSError):
            folder = job.cwd / name
            if folder.stat().st_mtime_ns >= job.started_ms * 1_000_000 and job.act(any, folder.glob(pattern)):
                return (
                    f"the files in {name}/ are not read, because other jobs may write to the same directory. Submit "
                    f"with {'--outputs ' + name if job.spec.slurm else '--working-dir .'} to read them"
                )
    return None


def _in_places(places: list[SnapshotPlace]) -> Iterator[tuple[bytes, Stamp]]:
    for place in places:
        for path, stamp in list_place(place, wants=_has_metric_name).items():
            yield os.fsencode(place.path) + path[len(place.prefix) :], stamp


def _versions(found: Iterable[tuple[bytes, Stamp]]) -> dict[bytes, Version]:
    return {path: stamp.last_write for path, stamp in found if _has_metric_name(path) and stamp is not UNKNOWN}


def _has_metric_name(path: bytes) -> bool:
    return is_metric_file(os.fsdecode(_name(path)))


def _name(path: bytes) -> bytes:
    return path.rpartition(b"/")[2]


def last_save(listing: Listing) -> float:
    """When a job last saved its state, as a unix time. A program without weights may resume from any file, even from a
    log, as Optuna does."""
    files = {path: stamp for path, stamp in listing.items() if stamp.is_file}
    state = {path: stamp for path, stamp in files.items() if not names.is_log(path)}
    saved = state if any(map(names.may_be_weights, state)) else files
    return max((stamp.mtime_ns for stamp in saved.values()), default=0) / 1e9
