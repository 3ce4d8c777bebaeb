"""Puts the files of a snapshot back into the places of an attempt that has not started.

Each member of a gang gets the files of all members, as it would on a shared disk. In the attempt's own folder, whatever
differs from the snapshot is deleted. In a directory of the host it is moved aside, because it may be the user's.
"""

from __future__ import annotations

import os
import secrets
import stat
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

from p2p.filestore.freeing.job_room import JobRoom
from p2p.filestore.storing.loans import LARGE_BYTES
from p2p.filestore.storing.store import Store
from p2p.raft.storage.room import is_full
from p2p.runner.confinement.behalf import by_node
from p2p.transfer import project_manifest
from p2p.transfer.content import hash_file
from p2p.transfer.durable import delete
from p2p.transfer.tree import Entry, Tree, check_entry
from p2p.worker.folders import job_moves
from p2p.worker.folders.file_times import WantedFileTimes
from p2p.worker.folders.folder_scan import Stamp, open_quietly
from p2p.worker.snapshots import manifest, statuses
from p2p.worker.snapshots.manifest import FileStatus, Flaw, SnapshotManifest
from p2p.worker.snapshots.names import parent_of
from p2p.worker.snapshots.places import (
    CHECKPOINTS,
    METRIC_VALUES,
    OUTPUTS,
    RECEIVED,
    UNRETURNED,
    SnapshotPlace,
    SnapshotPlaces,
    list_place,
)
from p2p.worker.snapshots.storing.lending import lend
from p2p.worker.snapshots.unwritten import IN_WORK
from p2p.worker.snapshots.written_files import WrittenFile
from p2p.worker.workspace.image_layout import DIRECTORY

ASIDE = ".p2p-replaced"  # beside an output in a directory of the host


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


def _is_left_out(path: bytes, contents: Contents) -> bool:
    while contents.left_out and path and path not in contents.left_out:
        path = parent_of(path)
    return path in contents.left_out


class Restore:
    """Restores the places of one attempt: call `place` for each, and then `set_statuses`. `name` identifies the attempt
    in `ASIDE`. If the disk has no `room` for two copies of the snapshot, the files that are already restored take the
    place of the store's."""

    def __init__(self, places: SnapshotPlaces, store: Store, name: str, room: JobRoom | None = None) -> None:
        self._places, self._store, self._name, self._room = places, store, name, room
        self._large: list[Entry] = []  # restored, and not lent
        self._written: list[Path] = []  # the last one may be incomplete
        self._first_names: dict[tuple[bytes, bytes], bytes] = {}  # of the restored files that have hard links
        self._restored: set[bytes] = set()
        self.moved_to: set[Path] = set()  # the directories in which files of the host were put aside

    def place(self, place: SnapshotPlace, contents: Contents, *, only_missing: bool = False) -> None:
        """Makes a place equal to its part of the contents. With `only_missing`, what exists is left as it is. Raises
        Missing and OSError."""
        try:
            self._place(place, contents, only_missing=only_missing)
        except OSError as error:
            if is_full(error):
                self._free_space()
            raise

    def _place(self, place: SnapshotPlace, contents: Contents, *, only_missing: bool) -> None:
        top = Path(os.path.realpath(place.path))
        aside = None if self._places.is_private(place) else top.parent / ASIDE / self._name
        present: set[bytes] = set()
        of_image = place.of_image()
        for path, stamp in list_place(place).items():
            is_images = stamp.is_directory and path in of_image and path not in contents.entries
            # A run would take an uploaded file that is missing for one that the job has deleted.
            stays = only_missing or is_images or (contents.has_project and _is_left_out(path, contents))
            if stays or self._is_restored(path, stamp, contents):
                present.add(path)
            elif path == place.prefix or parent_of(path) in present or parent_of(path) == place.prefix:
                self._remove(Path(os.fsdecode(self._places.locate(path))), top, aside)
        directories = sorted(filter(place.holds, contents.directories))
        top.parent.mkdir(parents=True, exist_ok=True)
        for path in of_image.keys() & {*contents.entries, *directories} - present:  # an earlier attempt has replaced it
            if path in contents.entries or of_image[path] != DIRECTORY:
                self._remove(self._path(path), top, None)
        for path in directories:
            if path not in present:
                with _writable(self._path(path).parent):
                    self._path(path).mkdir(exist_ok=True)
        paths = set(filter(place.holds, contents.entries))
        self._write_all(paths - present, contents, aside)
        self._restored |= paths.union(directories) - (present if only_missing else set())
        for leftover in (aside, aside.parent) if aside is not None else ():
            with suppress(OSError):
                leftover.rmdir()

    def add_linked(self, contents: Contents) -> None:
        """Restores the targets of links. The files beside them were in no snapshot, and stay as they are."""
        work, linked = os.path.realpath(self._places.job.work), self._places.linked
        for path in sorted(filter(linked.holds, {*contents.directories, *contents.entries} - {linked.prefix})):
            location = self._path(path)
            if not location.parent.resolve().is_relative_to(work):
                continue
            if path in contents.entries or not location.is_dir():
                self._remove(location, location.parent, None)
            if path in contents.entries:
                self._write(contents.entries[path], contents.times.get(path), None)
            else:
                location.mkdir(exist_ok=True)
            self._restored.add(path)

    def set_statuses(self, contents: Contents) -> int:
        """Gives the restored paths their modes and times. Returns the result of `statuses.set_in_order`."""
        paths = self._restored & contents.times.keys()
        keys = {path: contents.order.get(path, (contents.times[path],)) for path in paths}
        return statuses.set_in_order((key, self._wanted(path, contents)) for path, key in keys.items())

    def _wanted(self, path: bytes, contents: Contents) -> WantedFileTimes:
        """A file without a status may be read-only only because the store had linked it."""
        kind = stat.S_IFMT(contents.entries[path].mode) if path in contents.entries else stat.S_IFDIR
        location, mtime_ns = self._places.locate(path), contents.times[path]
        if (status := contents.statuses.get(path)) is None:
            return WantedFileTimes(location, kind, None, mtime_ns, mtime_ns)
        return WantedFileTimes(location, kind, statuses.permissions_of(kind, status.mode), status.atime_ns, mtime_ns)

    def _path(self, path: bytes) -> Path:
        return Path(os.fsdecode(self._places.locate(path)))

    def _is_restored(self, path: bytes, stamp: Stamp, contents: Contents) -> bool:
        if stamp.is_directory:
            return path in contents.directories
        entry = contents.entries.get(path)
        if entry is None or stat.S_IFMT(entry.mode) != stat.S_IFMT(stamp.mode):
            return False
        if entry.is_link:
            return os.fsencode(self._path(path).readlink()) == entry.content
        has_other_mode = (entry.mode ^ stamp.mode) & ~stat.S_IWUSR & 0o777
        if has_other_mode or (entry.size, contents.times.get(path)) != (stamp.size, stamp.mtime_ns):
            return False
        # A power cut can leave size and time, and no data.
        with suppress(OSError), open_quietly(self._places.locate(path)) as handle:
            return hash_file(handle) == (entry.size, entry.content)
        return False

    def _remove(self, path: Path, top: Path, aside: Path | None) -> None:
        if aside is None:
            with _writable(path.parent):
                delete(path)
            return
        target = aside / path.relative_to(top.parent)
        target.parent.mkdir(parents=True, exist_ok=True)
        with suppress(FileNotFoundError), _writable(path.parent):  # another member of a gang may have been first
            _make_writable(path)  # moving a directory changes its entry ``..``
            job_moves.move(path, Path(f"{target}.{secrets.token_hex(4)}") if os.path.lexists(target) else target)
            self.moved_to.add(aside)

    def _write_all(self, paths: Collection[bytes], contents: Contents, aside: Path | None) -> None:
        """Hard links become copies only where the file system rejects them."""
        groups = {path: group[0] for group in contents.hard_links for path in group}
        for path in paths:
            entry = contents.entries[path]
            if path in groups and entry.is_file:
                first = self._first_names.setdefault((groups[path], entry.content), path)
                if first != path and self._link(first, path):
                    if aside is None:
                        self._written.append(self._path(path))
                    continue
            self._write(entry, contents.times.get(path), aside)

    def _link(self, existing: bytes, new: bytes) -> bool:
        with suppress(OSError), _writable(self._path(new).parent):
            os.link(self._path(existing), self._path(new), follow_symlinks=False)
            return True
        return False

    def _write(self, entry: Entry, mtime_ns: int | None, aside: Path | None) -> None:
        """In a directory of the host, a file appears only when it is complete."""
        target = draft = self._path(entry.path)
        if aside is not None:
            aside.mkdir(parents=True, exist_ok=True)
            draft = aside / secrets.token_hex(8)
        elif self._room is not None and entry.size >= LARGE_BYTES:
            by_node(self._room.make, by_node(self._store.data_bytes, entry), [self._lend])
            self._large.append(entry)
        self._written.append(draft)
        with _writable(draft.parent):
            if entry.is_link:
                draft.symlink_to(os.fsdecode(entry.content))
            else:
                self._store.copy_object(entry._replace(mode=entry.mode | stat.S_IWUSR), draft)
        if mtime_ns is not None:
            os.utime(draft, ns=(mtime_ns, mtime_ns), follow_symlinks=False)
        if draft != target:
            with _writable(target.parent):
                job_moves.move(draft, target)

    def _free_space(self) -> None:
        """Deletes the files that this restore has written. The attempt's folder is deleted only after the journal has
        recorded the failure, and that needs space. A lent file stays, because the store has no other copy of it. So do
        the complete files in a directory of the host, which another job may be using."""
        lent = {loan.inode for loan in self._store.loans.all().values()}
        for path in self._written:
            with suppress(OSError), _writable(path.parent):
                if path.lstat().st_ino not in lent:
                    path.unlink()

    def _lend(self) -> bool:
        job, large, self._large = self._places.job, self._large, []
        members = (member for snapshot in job.spec.snapshots for member in snapshot["members"])
        roots = [root for member in members for root in member["trees"] if self._store.has(root)]
        files = ((Stamp.of(self._path(entry.path).lstat()), entry) for entry in large)
        return job.act(lend, self._places, self._store, files, roots)


@contextmanager
def _writable(folder: Path) -> Iterator[None]:
    """An earlier attempt, or another member of a gang on the same disk, may have made a directory read-only."""
    permissions = _make_writable(folder)
    try:
        yield
    finally:
        if permissions is not None:
            folder.chmod(permissions)


def _make_writable(folder: Path) -> int | None:
    """Returns the previous permissions of a directory, if it has changed them."""
    with suppress(OSError):
        mode = folder.lstat().st_mode
        if stat.S_ISDIR(mode) and ~mode & (stat.S_IWUSR | stat.S_IXUSR):
            folder.chmod(stat.S_IMODE(mode) | stat.S_IWUSR | stat.S_IXUSR)
            return stat.S_IMODE(mode)
    return None
