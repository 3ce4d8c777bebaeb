"""Measures how much space a job's files take, which is less than their lengths if they have holes. Blocks."""

from __future__ import annotations

from contextlib import suppress

from p2p.filestore.storing.loans import LARGE_BYTES
from p2p.transfer.holes import data_bytes
from p2p.worker.folders.folder_scan import Stamp, open_quietly
from p2p.worker.snapshots.places import Listing, SnapshotPlaces


class DataSizes:
    """Measures each large file once for each of its stamps."""

    def __init__(self, places: SnapshotPlaces) -> None:
        self._places = places
        self._measured: dict[bytes, tuple[Stamp, int]] = {}

    def without_holes(self, listing: Listing) -> Listing:
        """The listing, with the bytes of each file's data as its size."""
        large = {path: stamp for path, stamp in listing.items() if stamp.size >= LARGE_BYTES and stamp.is_file}
        if not large:
            return listing
        measured = self._measured
        if new := {path: stamp for path, stamp in large.items() if path not in measured or measured[path][0] != stamp}:
            measured = self._measured = measured | self._places.job.act(self._measure, new)
        return listing | {path: stamp._replace(size=measured[path][1]) for path, stamp in large.items()}

    def total(self, listing: Listing) -> int:
        return sum(stamp.size for stamp in self.without_holes(listing).values())

    def keep_only(self, listing: Listing) -> None:
        self._measured = {path: measured for path, measured in self._measured.items() if path in listing}

    def _measure(self, listing: Listing) -> dict[bytes, tuple[Stamp, int]]:
        """A file that cannot be opened will not be copied either."""
        measured = {path: (stamp, 0) for path, stamp in listing.items()}
        for path, stamp in listing.items():
            with suppress(OSError), open_quietly(self._places.locate(path)) as handle:
                measured[path] = stamp, data_bytes(handle, stamp.size)
        return measured
