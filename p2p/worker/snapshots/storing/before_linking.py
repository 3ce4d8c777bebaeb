"""Remembers the modes and times of a finished attempt's files, which change when the store links them. Blocks.

If the files have to be read again, because the disk was full or the node has restarted, the snapshot must still have
the job's own modes and times.
"""

from __future__ import annotations

from contextlib import suppress

import msgpack

from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.folders.folder_scan import Stamp, read_manifest
from p2p.worker.reports.small_files import write_new
from p2p.worker.snapshots.places import Listing

FILE = "unlinked.manifest"  # in the attempt's folder
MOST_BYTES = 512 << 20


class BeforeLinking:
    def __init__(self, job: LocalJob) -> None:
        self._job = job
        self._first: Listing | None = None

    def stamps(self, listing: Listing, *, will_link: bool) -> Listing:
        """The stamps that the files had before the first link, unless they have been written to since."""
        if self._job.is_restricted:  # its files are never linked
            return {}
        if self._first is None:
            self._first = self._read()
        known = ((path, stamp) for path, stamp in self._first.items() if path in listing)
        kept = {path: stamp for path, stamp in known if _version(stamp) == _version(listing[path])}
        if will_link:
            self._first = {path: stamp for path, stamp in listing.items() if stamp.is_file} | kept
            self._write(self._first)
        return kept

    def _read(self) -> Listing:
        first = {}
        with suppress(TypeError, ValueError):  # the job may have put anything there
            for path, fields, atime_ns in read_manifest(f"{self._job.directory}/{FILE}", MOST_BYTES):
                first[path] = stamp = Stamp(*map(int, fields))
                stamp.atime_ns = None if atime_ns is None else int(atime_ns)
        return first

    def _write(self, stamps: Listing) -> None:
        rows = [(path, stamp, stamp.atime_ns) for path, stamp in stamps.items()]
        with suppress(OSError):  # linking must work on a full disk
            write_new(self._job.folder / FILE, msgpack.packb(rows))


def _version(stamp: Stamp) -> tuple[int, int, int]:
    return stamp.inode, stamp.size, stamp.mtime_ns
