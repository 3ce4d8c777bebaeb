"""Reads the trees of a snapshot, and merges those of a gang's members into the `Contents` that one member restores.

Each member of a gang gets the files of all members, as it would on a shared disk. The job that made a snapshot controls
its paths, so no path of the result is ever below a link. `storing.files` writes the trees that this module reads.
"""

from __future__ import annotations

import stat
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from p2p.filestore.storing.store import Store
from p2p.snapshots import manifest, statuses
from p2p.snapshots.listing.places import (
    CHECKPOINTS,
    METRIC_VALUES,
    OUTPUTS,
    RECEIVED,
    UNRETURNED,
)
from p2p.snapshots.listing.unwritten import IN_WORK
from p2p.snapshots.manifest import FileStatus, Flaw, SnapshotManifest, WrittenFile
from p2p.snapshots.names import parent_of
from p2p.transfer import project_manifest
from p2p.transfer.tree import Entry, Tree, check_entry


@dataclass
class Contents:
    """The files to restore. `own` are this member's paths, and `conflicts` those that differ between members.
    `newest` has the time of each file on the member that wrote it last, and so is the same for all members.
    `metric_values` has the job's packed metrics, and `left_out` the paths that this member had and its snapshot
    lacks."""

    entries: dict[bytes, Entry] = field(default_factory=dict)
    directories: set[bytes] = field(default_factory=set)
    times: dict[bytes, int] = field(default_factory=dict)
    own: set[bytes] = field(default_factory=set)
    conflicts: set[bytes] = field(default_factory=set)
    newest: dict[bytes, int] = field(default_factory=dict)
    metric_values: bytes = b""
    left_out: set[bytes] = field(default_factory=set)
    hard_links: Sequence[Sequence[bytes]] = ()  # of this member; see `SnapshotManifest`
    open: Mapping[bytes, bool] = field(default_factory=dict)  # likewise
    received: dict[bytes, Entry] = field(default_factory=dict)  # of this member; see `ReceivedPieces`
    own_paths: list[str] = field(default_factory=list)  # at which this member has seen its folder
    other_paths: list[str] = field(default_factory=list)  # of the other members
    has_project: bool = False  # without it, the snapshot leaves out the place above the job's start
    statuses: dict[bytes, FileStatus] = field(default_factory=dict)  # a snapshot may have none
    order: dict[bytes, tuple[int, ...]] = field(default_factory=dict)  # of the ctimes; see `statuses.order_of`
    flaws: dict[bytes, Flaw] = field(default_factory=dict)  # of all members, as each gets the files of the others
    omitted: set[bytes] = field(default_factory=set)  # likewise; see `OmittedFiles.changed`
    unreturned: set[bytes] = field(default_factory=set)  # the entries among `SnapshotPlaces.unreturned`
    given: set[bytes] = field(default_factory=set)  # of all members; see `UnwrittenFiles.given`
    written: Sequence[WrittenFile] = ()  # of this member
    written_by_lower_ranks: list[WrittenFile] = field(default_factory=list)

    @property
    def has_work_folder(self) -> bool:
        """Whether they include a state of the working directory."""
        return any(path.startswith(IN_WORK) for path in (*self.entries, *self.directories))

    def add(self, entry: Entry, mtime_ns: int | None) -> None:
        """Adds an entry unless it conflicts with an earlier one, so no path is ever below a link."""
        path, is_directory = entry.path, stat.S_ISDIR(entry.mode)
        if not is_directory:
            self.newest[path] = max(mtime_ns or 0, self.newest.get(path, 0))
        above = [path] if is_directory else []
        while (path := parent_of(path)) and path not in self.directories:
            above.append(path)
        known = self.entries.get(entry.path)
        if known is not None and (known.is_link, known.content) == (entry.is_link, entry.content) and not is_directory:
            return
        is_taken = not is_directory and (known is not None or entry.path in self.directories)
        if is_taken or any(directory in self.entries for directory in above):
            self.conflicts.add(entry.path)
            return
        self.directories.update(above)
        if not is_directory:
            self.entries[entry.path] = entry
            if mtime_ns is not None:
                self.times[entry.path] = mtime_ns

    def add_directory(self, path: bytes) -> None:
        self.add(Entry(path, stat.S_IFDIR, 0, b""), None)


def contents_of(trees: Mapping[int, Tree], rank: int, store: Store, *, with_work_folder: bool = True) -> Contents:
    """Merges the snapshots of a job's members for the one of this rank. Where they differ, its own version wins, and
    then that of the lowest rank. Raises Missing and BadTree."""
    contents = Contents()
    for member in sorted(trees, key=lambda member: (member != rank, member)):
        entries = {entry.path: entry for entry in trees[member].entries}
        listed = entries.pop(manifest.PATH, None)
        contents.has_project |= entries.pop(project_manifest.PATH, None) is not None
        described = SnapshotManifest.unpacked(store.read_file(listed)) if listed else SnapshotManifest({}, {})
        received = {path.removeprefix(RECEIVED): entries.pop(path) for path in [*entries] if path.startswith(RECEIVED)}
        (contents.own_paths if member == rank else contents.other_paths).extend(described.paths)
        if (values := entries.pop(METRIC_VALUES, None)) is not None and member == rank:
            contents.metric_values = store.read_file(values)
        for stored in [path for path in entries if path.startswith(UNRETURNED)]:
            contents.unreturned.add(path := stored.removeprefix(UNRETURNED))
            entries.setdefault(path, entries.pop(stored)._replace(path=path))
        for path, target in described.links.items():
            check_entry(Entry(path, stat.S_IFDIR, 0, b""))  # the path, as that of any entry
            entries.setdefault(path, Entry(path, stat.S_IFLNK | 0o777, 0, target))
        if not with_work_folder:
            entries = {path: entry for path, entry in entries.items() if path.startswith((OUTPUTS, CHECKPOINTS))}
            described = described._replace(flaws={}, omitted=())
        _add_member(contents, member, entries, described)
        if member < rank:
            contents.written_by_lower_ranks += described.written
        if member == rank:
            contents.own, contents.left_out = entries.keys() | contents.directories, set(described.left_out)
            contents.hard_links = described.hard_links
            contents.open, contents.written = described.open, described.written
            contents.received = received
    return contents


def _add_member(contents: Contents, member: int, entries: Mapping[bytes, Entry], described: SnapshotManifest) -> None:
    times = described.times
    order = statuses.order_of(member, times, {path: status.ctime_ns for path, status in described.statuses.items()})
    of_others = contents.entries.keys() & described.flaws.keys()
    for path, entry in entries.items():
        contents.add(entry, times.get(path))
    for path, key in order.items():
        if path in contents.directories:
            contents.times[path] = max(times[path], contents.times.get(path, times[path]))
        elif path not in entries or contents.entries.get(path) is not entries[path]:
            continue
        contents.order[path] = max(key, contents.order.get(path, key))
        if path in described.statuses:
            contents.statuses.setdefault(path, described.statuses[path])
    for path in described.flaws.keys() - of_others:
        check_entry(Entry(path, stat.S_IFDIR, 0, b""))
        is_kept = path in contents.flaws and path not in entries
        contents.flaws[path] = contents.flaws[path] if is_kept else described.flaws[path]
    contents.omitted.update(described.omitted)
    contents.given.update(described.given)


def checkpoint_contents(tree: Tree, rank: int) -> Contents:
    """The contents for a tree of $P2P_CHECKPOINT_DIR alone, which a claim lists in ``checkpoints``. It is rank 0's."""
    contents = Contents()
    for entry in tree.entries:
        contents.add(entry._replace(path=CHECKPOINTS + b"/" + (entry.path or b"file")), None)
    contents.own = contents.entries.keys() | contents.directories if rank == 0 else set()
    return contents
