"""How the folders that a job follows take part in its snapshots."""

from __future__ import annotations

from collections.abc import Mapping, Set

from p2p.snapshots.instant import Pieces
from p2p.transfer.tree import Entry


class ReceivedPieces(Pieces):
    """The interface through which a snapshot includes the folders that its attempt follows.

    The core may not import a feature, so `p2p.features.components.delivery.in_snapshots` provides the real
    implementation as a subclass, whose methods may block. This base class stands for an attempt that follows no folder,
    and its methods do nothing.
    """

    def has_consumed(self) -> bool:
        """Whether the job has deleted, moved or changed a file that was there at the last snapshot."""
        return False

    def finish_delivery(self) -> None:
        """Waits for a delivery in progress after the job has exited, so that its folders no longer change."""

    def note_stored(self) -> None:
        """Notes that a snapshot has been stored with the state that was read last."""

    def restore(self, entries: Mapping[bytes, Entry]) -> None:
        """Restores the folders and their ledgers from a snapshot's entries. Raises BadTree, Missing and OSError."""

    def take_over(self, entries: Mapping[bytes, Entry], edited: Mapping[str, Set[bytes]]) -> None:
        """Restores the state of an earlier run. The `edited` files of each folder stay as they were uploaded."""


NOTHING = ReceivedPieces()  # of a job that follows no folder
