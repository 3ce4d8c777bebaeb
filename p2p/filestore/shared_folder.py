"""Trees as folders of hard links to the store's objects, used as the lower layers of overlays.

An overlay (`p2p.worker.overlays`) takes its permissions from here, so entries are writable by their owner. On each use,
every entry's metadata is compared with its record. Changed entries are repaired in place, since other jobs may be
reading there. An object whose content has changed is fetched again.
"""

from __future__ import annotations

import errno
import os
import stat
import threading
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, Protocol

import msgpack

from p2p.files.durable import delete, open_up
from p2p.files.incoming import Missing
from p2p.files.tree import Entry, Tree

SINGLE = b"file"  # the name in here of a tree that is a single file


class Seen(NamedTuple):
    """An entry's lstat fields. Only the mode is recorded for a folder."""

    mode: int
    inode: int = 0
    size: int = 0
    mtime_ns: int = 0


class Objects(Protocol):
    """The part of `Store` that this module uses."""

    def object_path(self, id: str) -> Path: ...

    def is_sound(self, id: str) -> bool: ...

    def lose(self, ids: Collection[str]) -> None: ...

    def copy_object(self, entry: Entry, target: Path) -> None: ...


class SharedFolders:
    """The folders under `folder`, each with a ``.made`` file that records its original state."""

    def __init__(self, folder: Path, store: Objects) -> None:
        self._folder, self._store = folder, store
        self._lock = threading.RLock()  # several jobs of an array may start together

    def get(self, tree: Tree) -> Path:
        """Returns the tree's folder, creating or repairing it. Raises Missing if an object is gone or corrupt."""
        folder = self._folder / tree.root
        with self._lock:
            made, now = self._recorded(tree.root), _look(folder)
            if made.get(b"") != Seen(stat.S_IFDIR | 0o755):
                made = {}  # older releases made read-only folders
            if not now or made != now:
                self._make(tree, folder, made, now)
        return folder

    def doubt(self, root: str) -> None:
        """Forces a full check of the tree's folder at its next use."""
        with self._lock:
            (self._folder / f"{root}.made").unlink(missing_ok=True)

    def sweep(self, is_here: Callable[[str], bool]) -> None:
        """Deletes the folders of trees that are not here."""
        with self._lock:
            for entry in list(os.scandir(self._folder)):
                if not is_here(entry.name.partition(".")[0]):
                    delete(Path(entry.path))

    def _recorded(self, root: str) -> dict[bytes, Seen]:
        try:
            rows = msgpack.unpackb((self._folder / f"{root}.made").read_bytes())
            return {path: Seen(*seen) for path, seen in rows.items()}
        except (OSError, ValueError, TypeError, AttributeError):
            return {}  # missing or partly written

    def _make(self, tree: Tree, folder: Path, made: dict[bytes, Seen], now: dict[bytes, Seen]) -> None:
        """Creates missing entries and replaces changed ones."""
        wanted = _wanted(tree)
        if now and stat.S_ISDIR(now[b""].mode):
            open_up(folder)
            now = _look(folder)
        same = {path for path in wanted if path in now and now[path] == made.get(path)}
        doubted = {entry.object for path, entry in wanted.items() if entry and entry.size and path not in same}
        if now:
            self._check(doubted)
        top = folder if now else self._folder / f"{tree.root}.new"
        if not now:
            delete(top)
            top.mkdir()
        for path in sorted(now.keys() - wanted.keys(), reverse=True):
            delete(_at(top, path))
        for path, entry in sorted(wanted.items(), key=lambda one: one[0]):
            if path not in same:
                self._put(entry, _at(top, path))
        for path in sorted((path for path, entry in wanted.items() if entry is None), reverse=True):
            _at(top, path).chmod(0o755)
        if not now:
            top.rename(folder)
        draft = self._folder / f"{tree.root}.made.new"
        draft.write_bytes(msgpack.packb(_look(folder)))
        draft.replace(self._folder / f"{tree.root}.made")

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
        if entry.is_link:
            draft.symlink_to(os.fsdecode(entry.content))
        elif entry.size:
            self._link(entry, draft)
        else:
            draft.touch()
            draft.chmod(0o755 if entry.mode & 0o111 else 0o644)
        draft.replace(path)
        draft.unlink(missing_ok=True)  # a rename of a file onto itself leaves both names

    def _link(self, entry: Entry, path: Path) -> None:
        source = self._store.object_path(entry.object)
        try:
            path.hardlink_to(source)
        except FileNotFoundError:
            self._store.lose([entry.object])
            raise Missing(f"the content {entry.object[:12]} is gone") from None
        except OSError as error:
            if error.errno != errno.EMLINK:  # the link limit was reached
                raise
            self._store.copy_object(entry, path)
            path.chmod(0o755 if entry.mode & 0o111 else 0o644)
        else:
            path.chmod(0o755 if path.stat().st_mode & 0o111 else 0o644)


def _wanted(tree: Tree) -> dict[bytes, Entry | None]:
    """The folder's intended entries by path. None is a folder."""
    return {b"": None, SINGLE: tree.entries[0]} if tree.is_single_file else tree.by_path()


def _at(folder: Path, path: bytes) -> Path:
    return folder / os.fsdecode(path)


def _look(folder: Path) -> dict[bytes, Seen]:
    """The folder's actual entries by path, including itself as b"". Empty if it does not exist."""
    top = os.fsencode(folder)
    try:
        found = {b"": Seen(os.lstat(top).st_mode)}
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
                    found[path] = Seen(status.st_mode)
                else:
                    found[path] = Seen(status.st_mode, status.st_ino, status.st_size, status.st_mtime_ns)
    return found
