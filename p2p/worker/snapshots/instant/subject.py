"""The interface between the capture of a folder and its callers, which take snapshots or make editions."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from p2p.worker.folders.folder_scan import Stamp
from p2p.worker.snapshots.places import Listing
from p2p.worker.snapshots.storing.files import SnapshotContents


class Postponed(Exception):
    """The folder should not be captured yet. The message gives the reason, such as a save in progress."""


class Pieces:
    """The interface for files that belong to the captured instant, but that the caller reads and stores itself.

    Growing texts and databases in followed folders are stored in pieces, so that they need not be copied whole. A
    subclass reads them during the capture, and stages their new pieces in `scratch`. Its methods may block and raise
    OSError. This base class stands for a capture without such files, and its methods do nothing.
    """

    def prepare(self, scratch: SnapshotContents) -> None:
        """Reads ahead, so that a pause is short."""

    @contextmanager
    def reading(self, scratch: SnapshotContents) -> Iterator[None]:
        """Reads the files. The instant is inside the block."""
        yield

    def changed(self) -> set[bytes]:
        """Returns the paths whose content at the instant may differ from what was read.

        The capture calls this inside the block of `reading`, after the instant.
        """
        return set()

    def add_to(self, files: SnapshotContents, scratch: SnapshotContents) -> None:
        """Adds what was read to the rest of the capture."""


class CaptureSubject(NamedTuple):
    """The decisions that a capture leaves to its caller.

    `choose` examines the last scan, and returns the files to copy. It raises Postponed if this is a bad moment.

    `may_advance` and `ignores` are called for a path that has changed between the capture's two scans, with its new
    stamp. Such a change normally makes the try fail. If a busy file `may_advance`, as a growing log may, it is captured
    with its newer content instead. A path that the caller `ignores` is not part of the captured state.
    """

    choose: Callable[[], Listing]
    may_advance: Callable[[bytes, Stamp], bool]
    ignores: Callable[[bytes, Stamp], bool]
    pieces: Pieces
