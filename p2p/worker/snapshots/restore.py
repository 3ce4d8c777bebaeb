"""Puts the files of a snapshot back into the places of an attempt that has not started.

Each member of a gang gets the files of all members, as it would on a shared disk. In the attempt's own folder, whatever
differs from the snapshot is deleted. In a directory of the host it is moved aside, because it may be the user's.
"""

from __future__ import annotations

import os
import secrets
import stat
import tempfile
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from p2p.filestore.job_room import JobRoom
from p2p.filestore.loans import LARGE_BYTES
from p2p.filestore.store import Store
from p2p.runner.confinement.behalf import by_node
from p2p.transfer import project_manifest
from p2p.transfer.content import hash_file
from p2p.transfer.durable import delete
from p2p.transfer.tree import Entry, Tree, check_entry
from p2p.worker.folders import job_moves
from p2p.worker.folders.folder_scan import Stamp
from p2p.worker.snapshots import manifest
from p2p.worker.snapshots.manifest import Manifest
from p2p.worker.snapshots.names import parent_of
from p2p.worker.snapshots.places import CHECKPOINTS, HISTORY, RECEIVED, Place, Places, list_place
from p2p.worker.snapshots.storing.lending import lend
from p2p.worker.workspace.image_layout import DIRECTORY

ASIDE = ".p2p-replaced"  # beside an output in a directory of the host


@dataclass
class Contents:
    """The files to restore. `own` are this member's paths, and `conflicts` those that differ between members.
    `newest` has the time of each file on the member that wrote it last, and so is the same for all members.
    `history` has the job's metrics, and `left_out` the paths that this member had and its snapshot lacks."""

    entries: dict[bytes, Entry] = field(default_factory=dict)
    directories: set[bytes] = field(default_factory=set)
    times: dict[bytes, int] = field(default_factory=dict)
    own: set[bytes] = field(default_factory=set)
    conflicts: set[bytes] = field(default_factory=set)
    newest: dict[bytes, int] = field(default_factory=dict)
    history: bytes = b""
    left_out: set[bytes] = field(default_factory=set)
    hard_links: Sequence[Sequence[bytes]] = ()  # of this member; see `Manifest`
    open: Mapping[bytes, bool] = field(default_factory=dict)  # likewise
    received: dict[bytes, Entry] = field(default_factory=dict)  # of this member; see `Received`
    own_paths: list[str] = field(default_factory=list)  # at which this member has seen its folder
    other_paths: list[str] = field(default_factory=list)  # of the other members
    has_project: bool = False  # a node of an older release leaves out the place above the job's start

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


def contents_of(trees: Mapping[int, Tree], rank: int, store: Store) -> Contents:
    """Merges the snapshots of a job's members for the one of this rank. Where they differ, its own version wins, and
    then that of the lowest rank. Raises Missing and BadTree."""
    contents = Contents()
    for member in sorted(trees, key=lambda member: (member != rank, member)):
        entries = {entry.path: entry for entry in trees[member].entries}
        listed = entries.pop(manifest.PATH, None)
        contents.has_project |= entries.pop(project_manifest.PATH, None) is not None
        described = Manifest.unpacked(read_object(listed, store)) if listed else Manifest({}, {})
        times, links, paths, left_out, hard_links, open = described
        received = {path.removeprefix(RECEIVED): entries.pop(path) for path in [*entries] if path.startswith(RECEIVED)}
        (contents.own_paths if member == rank else contents.other_paths).extend(paths)
        if (history := entries.pop(HISTORY, None)) is not None and member == rank:
            contents.history = read_object(history, store)
        for path, target in links.items():
            check_entry(Entry(path, stat.S_IFDIR, 0, b""))  # the path, as that of any entry
            entries.setdefault(path, Entry(path, stat.S_IFLNK | 0o777, 0, target))
        for path, entry in entries.items():
            contents.add(entry, times.get(path))
        for path in contents.directories & times.keys():
            contents.times[path] = max(times[path], contents.times.get(path, times[path]))
        if member == rank:
            contents.own, contents.left_out = entries.keys() | contents.directories, set(left_out)
            contents.hard_links = hard_links
            contents.open = open
            contents.received = received
    return contents


def checkpoint_contents(tree: Tree, rank: int) -> Contents:
    """The contents for a tree of $P2P_CHECKPOINT_DIR alone, as nodes before snapshots recorded it for rank 0."""
    contents = Contents()
    for entry in tree.entries:
        contents.add(entry._replace(path=CHECKPOINTS + b"/" + (entry.path or b"file")), None)
    contents.own = contents.entries.keys() | contents.directories if rank == 0 else set()
    return contents


def read_object(entry: Entry, store: Store) -> bytes:
    with tempfile.TemporaryDirectory(dir=store.folder) as folder:
        store.copy_object(entry._replace(mode=0o600), Path(folder, "file"))
        return Path(folder, "file").read_bytes()


def _is_left_out(path: bytes, contents: Contents) -> bool:
    while contents.left_out and path and path not in contents.left_out:
        path = parent_of(path)
    return path in contents.left_out


class Restore:
    """Restores the places of one attempt. `name` identifies the attempt in `ASIDE`. If the disk has no `room` for two
    copies of the snapshot, the files that are already restored take the place of the store's."""

    def __init__(self, places: Places, store: Store, name: str, room: JobRoom | None = None) -> None:
        self._places, self._store, self._name, self._room = places, store, name, room
        self._large: list[Entry] = []  # restored, and not lent
        self._first_names: dict[tuple[bytes, bytes], bytes] = {}  # of the restored files that have hard links
        self.moved_to: set[Path] = set()  # the directories in which files of the host were put aside

    def place(self, place: Place, contents: Contents, *, only_missing: bool = False) -> None:
        """Makes a place equal to its part of the contents. With `only_missing`, what exists is left as it is. Raises
        Missing and OSError."""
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
                delete(self._path(path))
        for path in directories:
            self._path(path).mkdir(exist_ok=True)
        self._write_all(set(filter(place.holds, contents.entries.keys() - present)), contents, aside)
        self._set_times([] if only_missing else directories, contents.times)
        for leftover in (aside, aside.parent) if aside is not None else ():
            with suppress(OSError):
                leftover.rmdir()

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
        with suppress(OSError), self._path(path).open("rb") as file:  # a power cut can leave size and time, and no data
            return hash_file(file.fileno()) == (entry.size, entry.content)
        return False

    def _remove(self, path: Path, top: Path, aside: Path | None) -> None:
        if aside is None:
            delete(path)
            return
        target = aside / path.relative_to(top.parent)
        target.parent.mkdir(parents=True, exist_ok=True)
        with suppress(FileNotFoundError):  # another member of a gang, on the same disk, was first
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
                    continue
            self._write(entry, contents.times.get(path), aside)

    def _link(self, existing: bytes, new: bytes) -> bool:
        with suppress(OSError):
            os.link(self._path(existing), self._path(new), follow_symlinks=False)
            return True
        return False

    def _write(self, entry: Entry, mtime_ns: int | None, aside: Path | None) -> None:
        """In a directory of the host, a file appears only when it is complete."""
        target = draft = self._path(entry.path)
        if aside is not None:
            aside.mkdir(parents=True, exist_ok=True)
            draft = aside / secrets.token_hex(8)
        if entry.is_link:
            draft.symlink_to(os.fsdecode(entry.content))
        else:
            if self._room is not None and entry.size >= LARGE_BYTES and aside is None:
                by_node(self._room.make, entry.size, [self._lend])
                self._large.append(entry)
            self._store.copy_object(entry._replace(mode=entry.mode | stat.S_IWUSR), draft)
        if mtime_ns is not None:
            os.utime(draft, ns=(mtime_ns, mtime_ns), follow_symlinks=False)
        if draft != target:
            job_moves.move(draft, target)

    def _lend(self) -> bool:
        job, large, self._large = self._places.job, self._large, []
        members = (member for snapshot in job.spec.snapshots for member in snapshot["members"])
        roots = [root for member in members for root in member["trees"] if self._store.has(root)]
        files = ((Stamp.of(self._path(entry.path).lstat()), entry) for entry in large)
        return job.act(lend, self._places, self._store, files, roots)

    def _set_times(self, directories: Collection[bytes], times: Mapping[bytes, int]) -> None:
        for path in directories:
            if path in times:
                with suppress(PermissionError):  # a directory of the host may be another user's
                    os.utime(self._path(path), ns=(times[path], times[path]))
