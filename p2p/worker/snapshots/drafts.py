"""Finds *drafts*: the files and folders that a program writes under a temporary name, to rename them afterwards.

Leaving out the draft of one save lets a snapshot have the save before it. A name alone never makes a draft, because
``resnet-new`` may hold the only checkpoint. Other unfinished files delay a snapshot, or spoil the last one.
"""

from __future__ import annotations

from collections.abc import Callable, Set

from p2p.worker.snapshots import names
from p2p.worker.snapshots.places import Listing

RENAME_SECONDS = 20.0  # a closed file that keeps its name for this long is not waiting to be renamed


class Drafts:
    """Belongs to one attempt. `is_unfinished` says whether a file is open for writing, or cut off."""

    def __init__(self, is_unfinished: Callable[[bytes], bool]) -> None:
        self._is_unfinished = is_unfinished
        self._since: dict[bytes, float] = {}  # the paths that may be drafts, and since when every scan has found them

    def note(self, paths: Set[bytes], before: Listing, now: float) -> None:
        """`before` is the listing of the last snapshot. None of its paths is ever a draft."""
        temporary = (path for path in paths - before.keys() if names.is_temporary(path))
        self._since = {path: self._since.get(path, now) for path in temporary}

    def among(self, listing: Listing, now: float) -> set[bytes]:
        """The drafts in the listing that was noted last, with everything below them. Each has a finished version beside
        it, and is either unfinished, or new and named like ``last.pt.tmp``."""
        found: set[bytes] = set()
        for path in names.beside_finished(self._since, listing):
            inside = {other for other in listing if other == path or other.startswith(path + b"/")}
            is_awaited = names.has_temporary_suffix(path) and now - self._since[path] < RENAME_SECONDS
            if is_awaited or any(self._is_unfinished(other) for other in inside if listing[other].is_file):
                found |= inside
        return found
