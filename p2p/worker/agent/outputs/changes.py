"""Finds the files that a job has created or changed in its private working directory. Blocks.

Before the job starts, `record_start` writes the size and inode change time (ctime) of every file to a manifest in the
attempt's folder. A program cannot set a ctime, so the comparison also finds files whose modification time was
preserved, and it finds moved files by their new paths. Environments, caches, inputs and declared outputs are never
entered. Ignore files do not apply, because they usually name exactly the results.
"""

from __future__ import annotations

import os
import re
import stat
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import msgpack

from p2p.system.portable import READ_NO_FOLLOW
from p2p.transfer.sending.choose import MADE_ANEW, MARKS, OF_A_NODE
from p2p.worker.folder_layout import JUPYTER
from p2p.worker.local_job import LocalJob

MANIFEST = "work.manifest"
TICK_SECONDS, MAX_TICK_WAITS = 0.001, 20  # the kernel's clock for file times advances at least every 10 ms
CACHES = MADE_ANEW | {
    "node_modules", "__pypackages__", ".eggs", ".cache", ".npm", ".nv", ".triton", ".hypothesis", "dask-worker-space",
    "dask-scratch-space",
}  # fmt: skip
_CACHES, _MARKS, _OF_A_NODE = (frozenset(map(os.fsencode, names)) for names in (CACHES, MARKS, OF_A_NODE))
_CACHE_SUFFIXES = (b".egg-info", b".dist-info", b".pyc")
_CORE_NAME = re.compile(rb"core(\..+)?", re.DOTALL)
_ELF_CORE = re.compile(rb"\x7fELF.{12}(\x04\x00|\x00\x04)", re.DOTALL)  # e_type is ET_CORE, in either byte order


class Change(NamedTuple):
    """A new or changed path, relative to the top of the working directory. A directory is one that cannot be read."""

    path: bytes
    size: int
    is_link: bool


def start_folder(job: LocalJob) -> bytes:
    """The directory where the job starts, relative to the top of its working directory. Empty for the top."""
    cwd = job.spec.cwd if job.spec.working_dir else None
    return _normal(os.fsencode(cwd or ""))


def record_start(job: LocalJob) -> None:
    if not job.spec.has_work_folder:
        return
    found = {path: _version(status) for path, status in _walk(job)}
    manifest = job.folder / MANIFEST
    manifest.write_bytes(msgpack.packb(found))
    # A write in the same clock tick as the copy would leave a file's ctime unchanged, so wait for the next tick.
    newest = max((ctime_ns for _, ctime_ns in found.values()), default=0)
    for waits in range(MAX_TICK_WAITS):
        if manifest.stat().st_ctime_ns > newest:
            return
        if waits:
            time.sleep(TICK_SECONDS)
        os.utime(manifest)


def changes(job: LocalJob) -> Iterator[Change]:
    """The files and symbolic links that differ from the manifest, without core dumps."""
    if not job.spec.has_work_folder or job.started_ms is None:
        return
    before = _read_manifest(job.folder / MANIFEST)
    for path, status in _walk(job):
        if before is None:  # an older release started the attempt, or the job deleted the manifest
            is_changed = status.st_ctime_ns >= job.started_ms * 1_000_000
        else:
            is_changed = before.get(path) != _version(status)
        if is_changed and not _is_core_dump(job.work, path):
            yield Change(path, status.st_size if stat.S_ISREG(status.st_mode) else 0, stat.S_ISLNK(status.st_mode))


def strays(job: LocalJob) -> Iterator[Change]:
    """The files that a job wrote into its inputs or into directories beside its working directory, relative to the
    attempt's folder. Writes to a mounted input are in the overlay's scratch directory."""
    if not job.spec.has_work_folder or job.started_ms is None:
        return
    own = (job.work, job.outputs_folder, job.checkpoints_folder, job.folder / JUPYTER)
    beside = [path for path in job.folder.glob("*") if path not in own]
    for top in [*beside, *(job.work / path for path in job.spec.inputs)]:
        for place, _, names in os.walk(os.fsencode(top)) if not os.path.islink(top) else ():  # noqa: PTH114
            for path in (place + b"/" + name for name in names):
                status = _status(path)
                if status and stat.S_ISREG(status.st_mode) and status.st_mtime_ns > job.started_ms * 1_000_000:
                    yield Change(os.path.relpath(path, os.fsencode(job.folder)), status.st_size, is_link=False)


def _version(status: os.stat_result) -> tuple[int, int]:
    return status.st_size, status.st_ctime_ns


def _read_manifest(path: Path) -> dict[bytes, tuple[int, int]] | None:
    try:
        found = msgpack.unpackb(path.read_bytes(), use_list=False) if path.is_file() else None
    except (OSError, ValueError, TypeError, msgpack.UnpackException):
        return None
    return found if isinstance(found, dict) else None


def _walk(job: LocalJob) -> Iterator[tuple[bytes, os.stat_result]]:
    """Every file, symbolic link and unreadable directory that could be a result."""
    top, excluded, start = os.fsencode(job.work) + b"/", _excluded(job), start_folder(job) + b"/"
    waiting = [] if b"" in excluded or os.path.islink(job.work) else [b""]  # noqa: PTH114 - Path raises EACCES
    while waiting:
        folder = waiting.pop()
        try:
            with os.scandir(top + folder) as found:
                entries = {entry.name: entry for entry in found}
        except OSError:
            if folder and (status := _status(top + folder[:-1])) is not None:
                yield folder[:-1], status
            continue
        if not start.startswith(folder) and _is_environment(entries):
            continue
        for name, entry in entries.items():
            path = folder + name
            if name in _CACHES or name.endswith(_CACHE_SUFFIXES) or path in excluded:
                continue
            if entry.is_dir(follow_symlinks=False):
                waiting.append(path + b"/")
            elif (status := _status(entry.path)) and (stat.S_ISREG(status.st_mode) or stat.S_ISLNK(status.st_mode)):
                yield path, status


def _status(path: bytes) -> os.stat_result | None:
    try:
        return os.lstat(path)
    except OSError:
        return None


def _excluded(job: LocalJob) -> set[bytes]:
    """The paths of inputs and of declared outputs."""
    inputs, declared = job.spec.inputs, job.spec.output_paths
    start = start_folder(job) or b"."
    return {_normal(os.fsencode(path)) for path in inputs} | {_normal(start + b"/" + os.fsencode(p)) for p in declared}


def _normal(path: bytes) -> bytes:
    path = os.path.normpath(path)
    return b"" if path == b"." else path


def _is_environment(entries: dict[bytes, os.DirEntry[bytes]]) -> bool:
    """Whether a directory is an environment, a tagged cache, a target of ``pip install`` or a node's data folder."""
    is_marked = not _MARKS.isdisjoint(entries) or entries.keys() >= _OF_A_NODE
    return is_marked or any(name.endswith(b".dist-info") for name in entries)


def _is_core_dump(work: Path, path: bytes) -> bool:
    if not _CORE_NAME.fullmatch(path.rpartition(b"/")[2]):
        return False
    try:
        handle = os.open(work / os.fsdecode(path), READ_NO_FOLLOW)
        try:
            return _ELF_CORE.match(os.read(handle, 18)) is not None
        finally:
            os.close(handle)
    except OSError:
        return False
