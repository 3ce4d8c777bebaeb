"""Remembers the modes and times of a finished attempt's files, which change when the store links them. Blocks.

If the files have to be read again, because the disk was full or the node has restarted, the snapshot must still have
the job's own modes and times.
"""

from __future__ import annotations

from contextlib import suppress

import msgpack

from p2p.worker.folders.folder_scan import Stamp, read_manifest
from p2p.worker.reports.small_files import write_new
from p2p.worker.snapshots.places import Listing, SnapshotPlaces

FILE = "unlinked.manifest"  # in the attempt's folder
MOST_BYTES = 512 << 20
Unlinked = dict[bytes, tuple[Stamp, int]]  # with the access time, by the path of a listing


class BeforeLinking:
    def __init__(self, places: SnapshotPlaces) -> None:
        self._places = places
        self._job = places.job
        self._first: Unlinked | None = None

    def stamps(self, listing: Listing, *, will_link: bool) -> Unlinked:
        """The files as they were before the first link, unless they have been written to since."""
        if self._job.is_restricted:  # its files are never linked
            return {}
        if self._first is None:
            self._first = self._read()
        known = ((path, first) for path, first in self._first.items() if path in listing)
        kept = {path: first for path, first in known if _version(first[0]) == _version(listing[path])}
        if will_link:
            atimes = self._places.atimes()
            files = ((path, stamp) for path, stamp in listing.items() if stamp.is_file)
            self._first = {path: (stamp, atimes.get(path, stamp.mtime_ns)) for path, stamp in files} | kept
            with suppress(OSError):  # linking must work on a full disk
                write_new(self._job.folder / FILE, msgpack.packb(self._first))
        return kept

    def _read(self) -> Unlinked:
        with suppress(TypeError, ValueError, OverflowError, AttributeError):  # the job may have put anything there
            rows = read_manifest(f"{self._job.directory}/{FILE}", MOST_BYTES).items()
            return {path: (Stamp(*map(int, fields)), int(atime_ns)) for path, (fields, atime_ns) in rows}
        return {}


def _version(stamp: Stamp) -> tuple[int, int, int]:
    return stamp.inode, stamp.size, stamp.mtime_ns
