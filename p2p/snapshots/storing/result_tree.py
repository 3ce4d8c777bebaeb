"""Arranges the files of a capture as the tree that users download, and as the one that other jobs get. Pure.

No link in such a tree leads to a file that the job has and the tree lacks. A link stays a link if its target is in the
same tree. If its target is elsewhere in the job's folder or its inputs, the tree has that target in the link's place.
"""

from __future__ import annotations

import posixpath
import stat
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from functools import cached_property
from itertools import islice, takewhile
from typing import NamedTuple

from p2p.snapshots.listing.places import ListedLink, Listing, is_below
from p2p.snapshots.names import parent_of
from p2p.transfer.times import Times
from p2p.transfer.tree import MAX_ENTRIES, BadTree, Entry, Tree, tree_of

Layout = dict[bytes, bytes]  # paths of the listing, by their paths in a tree


class ResultTree(NamedTuple):
    tree: Tree
    times: Times
    dead_links: Collection[bytes] = ()  # paths of the listing: the links whose target the tree lacks
    stored_links: Collection[bytes] = ()  # likewise: those that the tree has, as links or as their targets


EMPTY = ResultTree(tree_of(()), {})


class ResultTrees:
    """`entry_of` returns the entry for a path of the listing, or None if it cannot be kept. `time_of` returns its
    modification time."""

    def __init__(
        self,
        listing: Listing,
        links: Mapping[bytes, ListedLink],
        entry_of: Callable[[bytes], Entry | None],
        time_of: Callable[[bytes], int],
    ) -> None:
        self._listing, self._links, self._entry_of, self._time_of = listing, links, entry_of, time_of

    def layout(self, prefix: bytes, without: Collection[bytes] = (), into: bytes = b"") -> Layout:
        """All that is below a prefix of the listing, in the folder `into`."""
        start, top = prefix + b"/", into and into + b"/"
        paths = (path for path in self._listing if path.startswith(start) and path not in without)
        return {top + path[len(start) :]: path for path in paths}

    def build(self, layout: Layout, given: Collection[bytes] = ()) -> ResultTree:
        """The tree has only a part of the directories that contain any of the `given` paths. Raises BadTree."""
        if not layout:
            return EMPTY
        placed = _places_of(layout) if self._links else {}
        lacking = (path for path in given if placed and self._listing[path].is_file and self._listing[path].size)
        for folder in folders_above(lacking):
            placed.pop(folder, None)
        entries: dict[bytes, Entry] = {}
        times, dead, stored = {}, set(), set()
        waiting: list[tuple[bytes, bytes, tuple[bytes, ...]]] = [
            (path, listed, (listed,)) for path, listed in layout.items()
        ]
        for path, listed, via in waiting:  # `via` has the links that were replaced on the way, which may form a cycle
            entry = self._entry_of(listed)
            if (link := self._links.get(listed)) is not None:
                if placed.get(listed) != path:  # it is in a copy of its directory, where its target has another path
                    entry = None
                if link.first in placed:
                    entry = entry or _link_to(placed[link.first], path)
                elif link.last in self._listing and not any(is_below(passed, [link.last]) for passed in via):
                    below = self._at_and_below(link.last)
                    waiting += ((path + inner[len(link.last) :], inner, (*via, inner)) for inner in below)
                    if len(waiting) > len(layout) + MAX_ENTRIES:
                        raise BadTree(f"its links lead to more than {MAX_ENTRIES:,} files")
                    stored.add(listed)
                    continue
                elif entry is None or not link.leads_up:
                    dead.add(listed)
                if entry is not None:
                    stored.add(listed)
            if entry is not None:
                entries[path], times[path] = entry._replace(path=path), self._time_of(listed)
        for folder in folders_above(entries) & entries.keys():
            del entries[folder], times[folder]
        return ResultTree(tree_of(entries.values()), times, dead, stored)

    @cached_property
    def _sorted(self) -> list[bytes]:
        return sorted(self._listing)

    def _at_and_below(self, top: bytes) -> list[bytes]:
        start = top + b"/"
        following = islice(self._sorted, bisect_left(self._sorted, start), None)
        return [top, *takewhile(lambda path: path.startswith(start), following)]


def _places_of(layout: Layout) -> dict[bytes, bytes]:
    """The inverse of a layout, with the directories that it implies."""
    placed: dict[bytes, bytes] = {}
    for path, listed in layout.items():
        while path and listed and listed not in placed:
            placed[listed] = path
            path, listed = parent_of(path), parent_of(listed)  # noqa: PLW2901
    return placed


def _link_to(target: bytes, path: bytes) -> Entry:
    return Entry(path, stat.S_IFLNK | 0o777, 0, posixpath.relpath(b"/" + target, b"/" + parent_of(path)))


def folders_above(paths: Iterable[bytes]) -> set[bytes]:
    folders: set[bytes] = set()
    for path in paths:
        while (path := parent_of(path)) and path not in folders:
            folders.add(path)
    return folders


def merged(first: ResultTree, second: ResultTree, name: bytes) -> ResultTree:
    """One tree of two. If they have different files at a path, all of the second goes into the directory `name`."""
    links = {*first.dead_links, *second.dead_links}, {*first.stored_links, *second.stored_links}
    if not second.tree.entries:
        return ResultTree(first.tree, first.times, *links)
    with suppress(BadTree):
        return ResultTree(tree_of([*first.tree.entries, *second.tree.entries]), {**first.times, **second.times}, *links)
    moved = [entry._replace(path=name + b"/" + entry.path) for entry in second.tree.entries]
    times = {**first.times, **{name + b"/" + path: time_ns for path, time_ns in second.times.items()}}
    return ResultTree(tree_of([*first.tree.entries, *moved]), times, *links)


def without_copies(result: ResultTree, other: ResultTree) -> ResultTree:
    """Leaves out the files that the `other` tree has at the same path, and the directories that it has too."""
    same = {(entry.path, entry.content) for entry in other.tree.entries}
    folders = folders_above(entry.path for entry in other.tree.entries)
    entries = [
        entry
        for entry in result.tree.entries
        if (entry.path, entry.content) not in same and not (stat.S_ISDIR(entry.mode) and entry.path in folders)
    ]
    return result._replace(tree=tree_of(entries), times={entry.path: result.times[entry.path] for entry in entries})
