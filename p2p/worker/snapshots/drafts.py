"""Finds *drafts*: the files and folders that a program writes under a temporary name, to rename them afterwards.

Leaving out the draft of one save lets a snapshot have the save before it. A name alone never makes a draft, because
``resnet.new`` may hold the only checkpoint. Other unfinished files delay a snapshot, or spoil the last one.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Set

from p2p.worker.snapshots import names
from p2p.worker.snapshots.growth import Growth
from p2p.worker.snapshots.places import Listing, Places

# A closed file that rests for this long is not waiting to be renamed. The first applies if it has no finished version.
FIRST_RENAME_SECONDS, RENAME_SECONDS = 20.0, 120.0
LONGEST_SECONDS = 600.0  # nor is a folder that has been written for this long


class Drafts:
    """Belongs to one attempt. Times are those of the wall clock, in seconds. With `is_adopted`, the node has restarted,
    and does not know which of the first files that it finds are in a snapshot."""

    def __init__(self, places: Places, growth: Growth, *, is_adopted: bool) -> None:
        self._places, self._growth = places, growth
        self._since: dict[bytes, float] = {}  # the paths that may be drafts, and since when every scan has found them
        self._only: dict[bytes, bytes | None] = {}  # by series: its path, or None if it has had several
        self._adopted: Set[bytes] | None = None if is_adopted else frozenset()

    def note(self, paths: Set[bytes], saved: Listing, now: float) -> None:
        """`saved` is the listing of the last snapshot. Its paths are no drafts, nor are those that the user named."""
        new = filter(names.is_temporary, paths - saved.keys())
        temporary = {path for path in new if not self._places.is_spelled_out(path)}
        self._adopted = temporary if self._adopted is None else self._adopted & paths
        self._since = {path: self._since.get(path, now) for path in temporary}
        for path in [*self._since, *filter(names.is_temporary, saved)] if self._since else ():
            if self._only.setdefault(series := names.series_of(path), path) != path:
                self._only[series] = None

    def among(self, listing: Listing, now: float, is_unfinished: Callable[[bytes], bool]) -> set[bytes]:
        """The drafts in the listing that was noted last, with everything below them. `is_unfinished` says whether a
        file is open for writing, or cut off."""
        found: set[bytes] = set()
        contents = self._contents(listing)
        beside_finished = set(names.beside_finished(contents, listing))
        for path, inside in contents.items():
            files = [other for other in inside if listing[other].is_file]
            is_old = now - self._since[path] >= LONGEST_SECONDS or path in (self._adopted or ())
            is_in_use = is_old or any(map(self._growth.is_rewritten, files))
            saves = [names.series_of(file) for file in files if self._may_be_save(file)]
            has_several_saves = len(set(saves)) < len(saves) and path not in beside_finished
            if (is_in_use or has_several_saves) and listing[path].is_directory:
                continue
            is_random = listing[path].is_file and names.is_random(path)
            has_target = is_random or path in beside_finished
            rest = now - max(listing[other].mtime_ns for other in inside) / 1e9
            is_recent = rest < RENAME_SECONDS if has_target else rest < FIRST_RENAME_SECONDS and self._is_first(path)
            is_awaited = (is_random or names.has_temporary_suffix(path)) and is_recent and not is_in_use
            if is_awaited or (has_target and any(map(is_unfinished, files))):
                found.update(inside)
        return found

    def _may_be_save(self, path: bytes) -> bool:
        """Whether a file may be a whole save, and not one of its numbered parts."""
        return not names.is_shard(path) and (self._growth.is_repeated(path) or names.is_checkpoint(names.name_of(path)))

    def _is_first(self, path: bytes) -> bool:
        """Whether it may be the draft of a first save, like a lone ``step-1.tmp``."""
        return names.is_numbered(path) and self._only[names.series_of(path)] == path

    def _contents(self, listing: Listing) -> dict[bytes, list[bytes]]:
        """Each path that may be a draft, with itself and everything below it."""
        contents = defaultdict[bytes, list[bytes]](list)
        owners: dict[bytes, Collection[bytes]] = {}
        for path in listing if self._since else ():  # a directory precedes its contents
            above = owners.get(names.parent_of(path), ())
            owners[path] = (*above, path) if path in self._since else above
            for owner in owners[path]:
                contents[owner].append(path)
        return contents
