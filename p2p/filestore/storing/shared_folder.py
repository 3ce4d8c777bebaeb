"""Trees as folders of hard links to the store's objects, used as the lower layers of overlays.

An overlay (`p2p.worker.folders.overlays`) takes its permissions from here, so entries are writable by their owner. Jobs
write to their own layer, but a program could reach a folder by its path. So each use compares the entries' metadata
with a record. In a large folder it checks all directories and the next `FILES_PER_USE` files. Changed entries are
repaired in place, since other jobs may be reading there. An object whose content has changed is fetched again.

A packed object (`objects`) has no file to link to. A new folder gets a copy, which becomes the object's own file when
its pack is loosened. A power cut may damage such copies, so the record is written only after they have been flushed.
Without a record, every entry is replaced.

All links to an object have one modification time. A new folder therefore sets the times of only those files that no
other folder has, and they never change afterwards.
"""

from __future__ import annotations

import os
import stat
import threading
from collections.abc import Callable, Collection
from contextlib import nullcontext, suppress
from itertools import chain, cycle, islice
from pathlib import Path

import msgpack

from config.atomic_files import write_atomically
from p2p.filestore.storing.flush import sync_file_system
from p2p.filestore.storing.folder_entries import EntryStat, FolderObjects, create, create_all, set_times, stamp
from p2p.transfer.durable import delete, open_up
from p2p.transfer.incoming import Missing
from p2p.transfer.times import NO_TIMES, Times
from p2p.transfer.tree import Entry, Tree

SINGLE = b"file"  # the name in here of a tree that is a single file
FILES_PER_USE = 3_000  # about 10 ms
REMEMBERED = 8  # records of large folders that stay in memory
BLOCK_BYTES = 4_096


class _Watched:
    """The record of a large folder. A directory's mtime shows whether an entry was added, removed or replaced."""

    def __init__(self, folder: Path, made: dict[bytes, EntryStat]) -> None:
        top = os.fsencode(folder) + b"/"
        self.made = made
        self._folders = {top + path: stamp(top + path) for path, seen in made.items() if stat.S_ISDIR(seen.mode)}
        self._files = cycle([(top + path, seen) for path, seen in made.items() if not stat.S_ISDIR(seen.mode)])

    def is_unchanged(self) -> bool:
        files = islice(self._files, FILES_PER_USE)
        return all(stamp(path) == seen for path, seen in chain(self._folders.items(), files))


class SharedFolders:
    """The folders under `folder`, each with a ``.made`` file that records its original state."""

    def __init__(self, folder: Path, store: FolderObjects) -> None:
        self._folder, self._store = folder, store
        self._lock = threading.RLock()  # several jobs of an array may start together
        self._watched: dict[str, _Watched] = {}  # by root, least recently used first
        self._unflushed: dict[str, dict[bytes, EntryStat]] = {}  # the records that are not written yet, by root

    def get(self, tree: Tree, times: Times = NO_TIMES) -> Path:
        """Returns the tree's folder, creating or repairing it. Raises Missing if an object is gone or corrupt."""
        folder = self._folder / tree.root
        with self._lock:
            watched = self._watched.pop(tree.root, None)
            if watched is None or not watched.is_unchanged():
                made = self._restore(tree, folder, times)
                watched = _Watched(folder, made) if len(made) > FILES_PER_USE else None
            if watched is not None:
                self._watched = dict([*self._watched.items(), (tree.root, watched)][-REMEMBERED:])
        return folder

    def times(self, tree: Tree) -> dict[bytes, int]:
        """The modification times of the files and links in the tree's folder, as of the last `get`."""
        with self._lock:
            watched = self._watched.get(tree.root)
            made = watched.made if watched else self._unflushed.get(tree.root) or self._recorded(tree.root)
        found = {path: seen.mtime_ns for path, seen in made.items() if seen.inode}
        return {b"": found[SINGLE]} if tree.is_single_file and SINGLE in found else found

    def _restore(self, tree: Tree, folder: Path, times: Times) -> dict[bytes, EntryStat]:
        """Compares every entry with the record, and returns the new record."""
        made, now = self._unflushed.get(tree.root) or self._recorded(tree.root), _look(folder)
        if made.get(b"") != EntryStat(stat.S_IFDIR | 0o755):
            made = {}  # a read-only folder is made again
        if now and made == now:
            return made
        packed = self._packed(tree)
        if now or not self._may_copy(packed):
            self._store.loosen(self._store.content.packs_of(packed))
            packed = {}
        made = self._repair(tree, folder, made, now) if now else self._create(tree, folder, packed, times)
        if packed or tree.root in self._unflushed:
            self._unflushed[tree.root] = made
        else:
            self._record(tree.root, made)
        return made

    def _packed(self, tree: Tree) -> dict[str, bytes]:
        """The first path of each object that is packed."""
        is_packed, found = self._store.content.is_packed, dict[str, bytes]()
        for entry in tree.entries:
            if entry.size and is_packed(id := entry.object):
                found.setdefault(id, entry.path or SINGLE)
        return found

    def _may_copy(self, packed: Collection[str]) -> bool:
        """Only one copy can become an object's file. Another would take its space for as long as its folder exists."""
        content = self._store.content
        size = sum((content.size(id) or 0) + BLOCK_BYTES for id in packed)
        return not any(id in content.copies for id in packed) and content.has_room(size, len(packed))

    def _record(self, root: str, made: dict[bytes, EntryStat]) -> None:
        write_atomically(self._folder / f"{root}.made", msgpack.packb(made))

    def flush(self) -> None:
        """Flushes the copies of packed objects, and writes the records of their folders."""
        if unflushed := self._unflushed.copy():
            sync_file_system(self._folder)
            with self._lock:
                for root, made in unflushed.items():
                    if self._unflushed.get(root) is made:
                        self._record(root, made)
                        del self._unflushed[root]

    def distrust(self, root: str) -> None:
        """Forces a full check of the tree's folder at its next use."""
        with self._lock:
            self._watched.pop(root, None)
            self._unflushed.pop(root, None)
            (self._folder / f"{root}.made").unlink(missing_ok=True)

    def sweep(self, is_here: Callable[[str], bool]) -> None:
        """Deletes the folders of trees that are not here."""
        with self._lock:
            for entry in list(os.scandir(self._folder)):
                if not is_here(entry.name.partition(".")[0]):
                    self._watched.pop(entry.name, None)
                    self._unflushed.pop(entry.name, None)
                    delete(Path(entry.path))

    def _recorded(self, root: str) -> dict[bytes, EntryStat]:
        try:
            rows = msgpack.unpackb((self._folder / f"{root}.made").read_bytes())
            return {path: EntryStat(*seen) for path, seen in rows.items()}
        except (OSError, ValueError, TypeError, AttributeError):
            return {}  # missing or partly written

    def _create(self, tree: Tree, folder: Path, packed: dict[str, bytes], times: Times) -> dict[bytes, EntryStat]:
        draft, content = self._folder / f"{tree.root}.new", self._store.content
        delete(draft)
        with content.loosening if packed else nullcontext():
            packed = {id: path for id, path in packed.items() if content.is_packed(id)}
            try:
                made = create_all(self._store, os.fsencode(draft) + b"/", _wanted(tree), packed)
                if times:
                    own = {SINGLE: times[b""]} if tree.is_single_file else times
                    made |= set_times(os.fsencode(draft) + b"/", made, own)
            except BaseException:
                delete(draft)
                raise
            draft.rename(folder)
            top = os.fsencode(folder) + b"/"
            content.copies.update((id, top + path) for id, path in packed.items())
        return made

    def _repair(
        self, tree: Tree, folder: Path, made: dict[bytes, EntryStat], now: dict[bytes, EntryStat]
    ) -> dict[bytes, EntryStat]:
        """Creates missing entries and replaces changed ones."""
        wanted = _wanted(tree)
        if stat.S_ISDIR(now[b""].mode):
            open_up(folder)
            now = _look(folder)
        same = {path for path in wanted if path in now and now[path] == made.get(path)}
        self._check({entry.object for path, entry in wanted.items() if entry and entry.size and path not in same})
        for path in sorted(now.keys() - wanted.keys(), reverse=True):
            delete(_at(folder, path))
        for path, entry in sorted(wanted.items(), key=lambda pair: pair[0]):
            if path not in same:
                self._put(entry, _at(folder, path))
        for path in sorted((path for path, entry in wanted.items() if entry is None), reverse=True):
            _at(folder, path).chmod(0o755)
        return _look(folder)

    def _check(self, objects: Collection[str]) -> None:
        """Raises Missing if any of the objects is corrupt."""
        if damaged := [id for id in objects if not self._store.is_sound(id)]:
            self._store.lose(damaged)
            raise Missing(f"{len(damaged)} shared files were changed by a job, and will be fetched again")

    def _put(self, entry: Entry | None, path: Path) -> None:
        """Replaces `path` with a file, a link or a folder (None)."""
        if entry is None:
            if not path.is_dir() or path.is_symlink():
                delete(path)
                path.mkdir()
            return
        if path.is_dir() and not path.is_symlink():
            delete(path)
        draft = self._folder / "entry.new"
        draft.unlink(missing_ok=True)
        create(self._store, entry, os.fsencode(draft))
        draft.replace(path)
        draft.unlink(missing_ok=True)  # a rename of a file onto itself leaves both names


def _wanted(tree: Tree) -> dict[bytes, Entry | None]:
    """The folder's intended entries by path. None is a folder."""
    return {b"": None, SINGLE: tree.entries[0]} if tree.is_single_file else tree.by_path()


def _at(folder: Path, path: bytes) -> Path:
    return folder / os.fsdecode(path)


def _look(folder: Path) -> dict[bytes, EntryStat]:
    """The folder's actual entries by path, including itself as b"". Empty if it does not exist."""
    top = os.fsencode(folder)
    try:
        found = {b"": EntryStat(os.lstat(top).st_mode)}
    except FileNotFoundError:
        return {}
    waiting = [b""] if stat.S_ISDIR(found[b""].mode) else []
    while waiting:
        at = waiting.pop()
        with suppress(PermissionError), os.scandir(top + b"/" + at) as entries:  # a job removed the permissions
            for entry in entries:
                path = at + b"/" + entry.name if at else entry.name
                status = entry.stat(follow_symlinks=False)
                if stat.S_ISDIR(status.st_mode):
                    waiting.append(path)
                    found[path] = EntryStat(status.st_mode)
                else:
                    found[path] = EntryStat(status.st_mode, status.st_ino, status.st_size, status.st_mtime_ns)
    return found
