"""Stages the files of a finished job without copying them: as hard links, or in memory if they are few and small.

Reading those costs less than creating a folder. Blocks.
"""

from __future__ import annotations

import os
from collections.abc import Collection
from contextlib import suppress

from p2p.transfer.content import read_fully
from p2p.worker.snapshots.places import SnapshotPlaces
from p2p.worker.snapshots.storing.files import ChangedSinceListing, SnapshotContents
from p2p.worker.snapshots.storing.sources import Sources

MEMORY_FILES = 16
MEMORY_BYTES = 128 << 10  # of these files together


def fits_in_memory(files: SnapshotContents, paths: Collection[bytes]) -> bool:
    return len(paths) <= MEMORY_FILES and sum(files.listing[path].size for path in paths) <= MEMORY_BYTES


def read_into_memory(files: SnapshotContents, sources: Sources, path: bytes) -> bool:
    """Returns False if the file has changed since it was listed. Call it on the job's behalf."""
    listed = files.listing[path]
    with suppress(ChangedSinceListing), sources.opened(path) as source:
        if source is None:
            return True
        data = read_fully(source, listed.size, 0) if listed.size else b""
        if len(data) == listed.size and sources.is_as_listed(path, source):
            files.entries[path] = files.entry(path, data, listed.mode)
            return True
    return False


def link(places: SnapshotPlaces, files: SnapshotContents, sources: Sources, path: bytes) -> bool:
    """Returns whether that is possible. A file that has other hard links may be the user's own, which must stay
    writable. A restricted job could keep a file open, and change it in the store."""
    if places.job.is_restricted or len(sources.ctimes_of(files.listing[path].inode)) > 1:
        return False
    location = places.locate(path)
    try:
        if os.lstat(location).st_nlink > 1 or not os.access(location, os.R_OK):
            return False
        os.link(location, f"{files.staging}/{len(files.staged)}")
    except OSError:
        return False
    files.staged.append(path)
    return True
