"""What a caller tells the capture of a folder."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from p2p.worker.folders.folder_scan import Stamp
from p2p.worker.snapshots.places import Listing
from p2p.worker.snapshots.storing.files import SnapshotContents


class Postponed(Exception):
    """The folder is not captured now, for this reason."""


class Pieces:
    """Files that belong to the same instant, but that the caller stores in pieces instead of copying them whole. New
    pieces are staged in `scratch`. This base class has no such files. A subclass may block, and raise OSError."""

    def prepare(self, scratch: SnapshotContents) -> None:
        """Reads ahead, so that a pause is short."""

    @contextmanager
    def reading(self, scratch: SnapshotContents) -> Iterator[None]:
        """Reads the files. The instant is inside the block."""
        yield

    def changed(self) -> set[bytes]:
        """Is called in that block, after the instant. Returns the paths that may not have been as they were read."""
        return set()

    def add_to(self, files: SnapshotContents, scratch: SnapshotContents) -> None:
        """Adds what was read to the rest of the capture."""


class CaptureSubject(NamedTuple):
    """`choose` judges the activity's last scan, and returns what is to be copied, or raises Postponed.

    The other two take a path and its stamp in the second scan. A busy file that `may_advance` is captured as it is at
    the instant, although it was judged earlier. A path that the caller `ignores` is no part of the state."""

    choose: Callable[[], Listing]
    may_advance: Callable[[bytes, Stamp], bool]
    ignores: Callable[[bytes, Stamp], bool]
    pieces: Pieces
