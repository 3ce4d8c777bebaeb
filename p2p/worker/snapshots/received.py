"""How the folders that a job follows take part in its snapshots."""

from __future__ import annotations

from collections.abc import Mapping, Set

from p2p.transfer.tree import Entry
from p2p.worker.snapshots.instant.subject import Pieces


class Received(Pieces):
    """The followed folders of one attempt. This base class has none. The methods of a subclass may block."""

    def has_consumed(self) -> bool:
        """Whether the job has deleted, moved or changed a file that was there at the last snapshot."""
        return False

    def finish_delivery(self) -> None:
        """Returns when the folders of a job that has exited change no more."""

    def note_stored(self) -> None:
        """The state that was read last is now that of the last snapshot."""

    def restore(self, entries: Mapping[bytes, Entry]) -> None:
        """Raises BadTree, Missing and OSError."""

    def take_over(self, entries: Mapping[bytes, Entry], edited: Mapping[str, Set[bytes]]) -> None:
        """Restores the state of an earlier run. The `edited` files of each folder stay as they were uploaded."""


NOTHING = Received()  # of a job that follows no folder
