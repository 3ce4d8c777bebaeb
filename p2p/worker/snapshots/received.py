"""How the folders that a job follows take part in its snapshots. These methods do nothing, and block in a subclass."""

from __future__ import annotations

from collections.abc import Mapping, Set

from p2p.transfer.tree import Entry
from p2p.worker.snapshots.storing.files import Files


class Received:
    """Belongs to one attempt. New contents are staged in a `scratch` capture, which lasts until they are stored."""

    def has_consumed(self) -> bool:
        """Whether the job has deleted, moved or changed a file that was there at the last snapshot."""
        return False

    def finish_delivery(self) -> None:
        """Returns when the folders of a job that has exited change no more."""

    def look(self, scratch: Files) -> None:
        """Notes the state of the folders at the snapshot's instant. Raises Changed and OSError."""

    def entries(self, scratch: Files) -> list[Entry]:
        """That state. Raises Changed and OSError."""
        return []

    def note_stored(self) -> None:
        """That state is now the last snapshot."""

    def restore(self, entries: Mapping[bytes, Entry]) -> None:
        """Raises BadTree, Missing and OSError."""

    def take_over(self, entries: Mapping[bytes, Entry], edited: Mapping[str, Set[bytes]]) -> None:
        """Restores the state of an earlier run. The `edited` files of each folder stay as they were uploaded."""


NOTHING = Received()  # of a job that follows no folder
