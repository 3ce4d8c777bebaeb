"""Tells what a job has written from what it was given, for a job that keeps all that it writes. Blocks.

Its snapshots have the whole working directory, as those of ``p2pctl run`` do, so that a retry finds a state that the
directory really had. Its outputs lack the files that are still as they were before its first attempt. Each snapshot
lists those, so the outputs are the same whether or not the job was interrupted.
"""

from __future__ import annotations

import sys
from collections.abc import Collection
from functools import cached_property
from os import fsdecode
from pathlib import Path

from p2p.job_folder import caches
from p2p.job_folder.folder_scan import Stamp, read_manifest, write_stamps
from p2p.snapshots.listing.places import DECLARED, Listing, SnapshotPlaces, within
from p2p.snapshots.listing.project_manifest import from_top
from p2p.snapshots.names import name_of, parent_of
from p2p.transfer.project_manifest import ABOVE

FILE = "unwritten.manifest"  # in the attempt's folder, so that it outlasts a restart of the node
IN_WORK = (DECLARED + b"/", ABOVE + b"/")


class UnwrittenFiles:
    def __init__(self, places: SnapshotPlaces) -> None:
        self._places, self._job = places, places.job
        self.start = from_top(self._job, self._job.cwd)  # the directory in which the job starts

    def note_start(self, listing: Listing, still_given: Collection[bytes] | None) -> None:
        """Call it just before the job starts. `still_given` is None unless the working directory was restored. Raises
        OSError."""
        paths = listing.keys() if still_given is None else listing.keys() & still_given
        self._given = {path: _version(listing[path]) for path in paths if path.startswith(IN_WORK)}
        self._job.act(write_stamps, f"{self._job.directory}/{FILE}", self._given)

    @cached_property
    def _given(self) -> dict[bytes, tuple[int, ...]]:
        """If the job has deleted the manifest, all files count as written."""
        found = self._job.act(read_manifest, self._job.folder / FILE, sys.maxsize)
        return found if isinstance(found, dict) else {}

    def given(self, listing: Listing) -> set[bytes]:
        """The paths that the job was given, except for the files that it has changed."""
        stamps = ((path, listing[path]) for path in self._given.keys() & listing.keys())
        return {path for path, stamp in stamps if stamp.is_directory or _version(stamp) == self._given[path]}

    def among(self, listing: Listing) -> set[bytes]:
        """The paths that are no outputs: the `given` ones, caches, installed packages and core dumps."""
        given = self.given(listing)
        written = [path for path in listing if path not in given and path.startswith(IN_WORK)]
        tops = {path for path in listing if path.startswith(IN_WORK) and caches.is_cache(name_of(path))}
        tops |= {parent_of(path) for path in tops if path.endswith(caches.INSTALLED) and path.count(b"/") > 1}
        dumps = (path for path in written if caches.has_name_of_core_dump(path))
        return given | within(tops, written) | {path for path in dumps if self._is_core_dump(path)}

    def _is_core_dump(self, path: bytes) -> bool:
        return self._job.act(caches.is_core_dump, Path(fsdecode(self._places.locate(path))))


def _version(stamp: Stamp) -> tuple[int, ...]:
    """Renaming a folder changes no ctime inside it, and files that were copied together have equal ones."""
    return *stamp.last_change, stamp.inode
