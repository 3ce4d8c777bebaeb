"""The folders of a project that its snapshots leave out, and whether the job has changed them. Blocks.

These are Python and conda environments, which are costly to copy and work only where they were built, and the *given*
repositories and caches: those that were there before the job, because the node or the host's user put them there. A
repository or cache that the job creates is part of its snapshots, but not of its outputs.
"""

from __future__ import annotations

import os
import time
from collections.abc import Collection, Set
from contextlib import suppress
from pathlib import Path

import msgpack

from p2p.job_folder.folder_scan import read_manifest, walk
from p2p.job_folder.small_files import write_new
from p2p.snapshots.job import SnapshotJob

FILE = "given.manifest"  # in the attempt's folder, so that it outlasts a restart of the node
BYTECODE = b"__pycache__"
CPU_SHARE = 0.005  # of one core, for each given folder
FIRST_SECONDS = 10.0  # until an environment is first searched, so that a short job does not wait for that
WHY = "snapshots leave out environments, and the repositories and caches that a job is given"


def note_given(job: SnapshotJob, paths: Collection[bytes]) -> None:
    """Call it on the job's behalf. Raises OSError."""
    write_new(job.folder / FILE, msgpack.packb(sorted(paths)))


def given_to(job: SnapshotJob) -> Set[bytes] | None:
    """The paths of a listing. None if the attempt's folder has no record, which the job may have removed."""
    with suppress(TypeError):
        return frozenset(read_manifest(job.folder / FILE))
    return None


class OmittedFiles:
    """The folders that one attempt's snapshots leave out. Each listing of its files adds those that it skips to
    `found`."""

    def __init__(self, job: SnapshotJob) -> None:
        self._job = job
        self.found: dict[bytes, Path] = {}  # locations, by the path of a listing
        self._changed: set[bytes] = set()
        self._search_at: dict[bytes, float] = {}

    def changed(self) -> list[bytes]:
        """Those that the job has created or written to. A large folder is searched so rarely that a change to it may be
        noticed only a minute later, or when the job has exited."""
        return self._job.act(self._find_changed) if self.found else []

    def _find_changed(self) -> list[bytes]:
        present = {path: location for path, location in self.found.copy().items() if os.path.isdir(location)}  # noqa: PTH112 - Path raises EACCES
        if unknown := present.keys() - self._changed:
            if (given := given_to(self._job)) is None:
                return []
            self._changed |= {path for path in unknown if path not in given or self._is_written(path, present[path])}
        return sorted(self._changed & present.keys())

    def _is_written(self, path: bytes, location: Path) -> bool:
        now = time.monotonic()
        if path not in self._search_at:
            self._search_at[path] = now if location.name == ".git" else now + FIRST_SECONDS
        if now < self._search_at[path] and not self._job.ended:
            return False
        cpu = time.thread_time()
        with suppress(OSError):
            if _has_file_since(location, (self._job.folder / FILE).lstat().st_mtime_ns):
                return True
        self._search_at[path] = now + (time.thread_time() - cpu) / CPU_SHARE
        return False


def _has_file_since(folder: Path, since_ns: int) -> bool:
    """Merely using a folder writes bytecode and empty lock files, and ``git status`` rewrites the index. The ctime
    alone would not do, because other jobs link the files of an environment."""

    def skips(path: bytes, name: bytes) -> bool:
        return name == BYTECODE or path in (b"index", b"index.lock")

    stamps = (found.stamp for found in walk(folder, skips=skips, is_foreign=lambda path, names: False))
    return any(stamp.is_file and stamp.size and min(stamp.mtime_ns, stamp.ctime_ns) > since_ns for stamp in stamps)
