"""Decides at which path of a local folder each file of a job goes, and merges the trees of a gang's members.

Members may have equal files. In a conflict (one path with different contents, or a file against a folder) the lowest
rank's version gets the path, and the others go below ``rank-N``.

For a gang without declared outputs, ``p2pctl fetch`` also puts all files of each member below ``rank-N``, as hard
links.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from p2p.transfer.tree import Entry

_RANK_FOLDER = re.compile(rb"^(?:rank-\d+_*/)+")


class PlacedEntry(NamedTuple):
    """An entry of the tree of `rank`. `twin` is another path of the layout, to which this one is a hard link."""

    entry: Entry
    rank: int
    twin: bytes | None = None


class RankConflict(NamedTuple):
    """The version of `path` that `rank` has written differs from a lower rank's, and is kept at `kept_at`."""

    path: bytes
    rank: int
    kept_at: bytes


class FetchLayout:
    """`placed` has the files, links and empty folders by path. `folders` has all paths that must be folders."""

    def __init__(self) -> None:
        self.placed: dict[bytes, PlacedEntry] = {}
        self.folders: set[bytes] = set()
        self.conflicts: list[RankConflict] = []

    def fits(self, path: bytes, entry: Entry) -> bool:
        """Whether the path is free for the entry, or has an equal one."""
        if any(above in self.placed and above not in self.folders for above in parents(path)):
            return False
        if path in self.folders:
            return stat.S_ISDIR(entry.mode)
        there = self.placed.get(path)
        return there is None or (stat.S_IFMT(there.entry.mode), there.entry.content) == (
            stat.S_IFMT(entry.mode),
            entry.content,
        )

    def add(self, path: bytes, placed: PlacedEntry) -> None:
        self.placed.setdefault(path, placed)
        if stat.S_ISDIR(placed.entry.mode):
            self.folders.add(path)
        for above in parents(path):
            if above in self.folders:
                break
            self.folders.add(above)


def lay_out(members: Mapping[int, list[Entry]], *, rank_folders: bool = False) -> FetchLayout:
    """Merges the entries of each rank. With `rank_folders`, each rank also has all of its files below ``rank-N``."""
    merged, losers = FetchLayout(), dict[int, list[Entry]]()
    for rank, entries in sorted(members.items()):
        for entry in entries:
            if len(members) == 1 or merged.fits(entry.path, entry):
                merged.add(entry.path, PlacedEntry(entry, rank))
            else:
                losers.setdefault(rank, []).append(entry)
    layout = _with_rank_folders(merged, members) if rank_folders else merged
    for rank, entries in losers.items():
        folder = b"rank-%d" % rank
        while not all(layout.fits(folder + b"/" + entry.path, entry) for entry in entries):
            folder += b"_"  # the job itself has written to this path
        for entry in entries:
            layout.add(kept_at := folder + b"/" + entry.path, PlacedEntry(entry, rank))
            layout.conflicts.append(RankConflict(entry.path, rank, kept_at))
    return layout


def _with_rank_folders(merged: FetchLayout, members: Mapping[int, list[Entry]]) -> FetchLayout:
    layout = FetchLayout()
    for rank, entries in members.items():
        for entry in entries:
            layout.add(b"rank-%d/%b" % (rank, entry.path), PlacedEntry(entry, rank))
    for path, (entry, rank, _) in merged.placed.items():
        twin = b"rank-%d/%b" % (rank, path)
        if layout.fits(path, entry):
            layout.add(path, PlacedEntry(entry, rank, twin if entry.is_file else None))
        else:
            layout.conflicts.append(RankConflict(path, rank, twin))
    return layout


def without_rank(path: bytes) -> bytes:
    """The path that a file below ``rank-N`` has in its member's tree."""
    return _RANK_FOLDER.sub(b"", path)


def local_path(folder: Path, path: bytes) -> Path:
    return folder / os.fsdecode(path) if path else folder


def parents(path: bytes) -> Iterator[bytes]:
    """The folders above a path, the nearest first."""
    while path := path.rpartition(b"/")[0]:
        yield path
