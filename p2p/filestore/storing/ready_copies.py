"""Verified private copies of a store's objects, made before a job needs them. Blocks; thread-safe.

`Store.copy_object` moves such a copy into a job's folder, which takes no time whatever its size. Each copy is given
away once. They are not synced to the disk, and a node that starts deletes them.
"""

from __future__ import annotations

import os
import secrets
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

from p2p.runner.confinement import behalf
from p2p.transfer.durable import delete
from p2p.transfer.tree import Entry, Tree


class _Copy:
    def __init__(self, path: Path, below: str) -> None:
        self.path, self.below = path, below
        self.is_sound = False
        self.written = threading.Event()


class ReadyCopies:
    """`write` copies and verifies an object."""

    def __init__(self, folder: Path, write: Callable[[Entry, Path], None]) -> None:
        self._folder, self._write = folder, write
        self._copies: dict[str, _Copy] = {}  # by object; the thread that removes an item owns its file
        delete(folder)

    def make(self, tree: Tree, jobs: Path, stop: threading.Event) -> None:
        """Copies the tree's files, for the folders in `jobs`. Other directories may give new files their own group or
        permissions. `stop` discards the copies. Raises Missing and OSError."""
        self._folder.mkdir(mode=0o700, exist_ok=True)
        if self._folder.stat().st_dev != jobs.stat().st_dev:
            return
        for entry in _files(tree):
            copy = _Copy(self._folder / secrets.token_hex(8), f"{jobs}{os.sep}")
            if self._copies.setdefault(entry.object, copy) is copy:
                try:
                    self._write(entry._replace(mode=0o600), copy.path)
                    copy.is_sound = True
                finally:
                    copy.written.set()
            if stop.is_set():
                self.discard(tree)
                return

    def give(self, entry: Entry, target: Path) -> bool:
        """Creates `target` from a copy, and waits for one that is being written. Returns False if there is none."""
        copy = self._copies.get(entry.object) if self._copies and entry.size else None
        if copy is not None and (reach := behalf.current_reach()) is not None:
            # The job has not started, so nothing changes the paths in its own folder.
            real = Path(os.path.realpath(target.parent), target.name)
            return reach.allows(str(real), writing=True) and behalf.by_node(self.give, entry, real)
        if copy is None or not str(target).startswith(copy.below) or not (copy := self._copies.pop(entry.object, None)):
            return False
        copy.written.wait()
        try:
            if copy.is_sound:
                with suppress(OSError):  # the ordinary copy then fails with its usual error
                    copy.path.chmod(entry.mode & 0o777)
                    os.utime(copy.path)
                    os.link(copy.path, target)  # unlike a rename, it replaces nothing
                    return True
            return False
        finally:
            copy.path.unlink(missing_ok=True)

    def discard(self, tree: Tree | None = None) -> None:
        """Deletes the remaining copies of a tree's files, or all."""
        for id in list(self._copies) if tree is None else [entry.object for entry in _files(tree)]:
            if (copy := self._copies.pop(id, None)) is not None:
                copy.written.wait()
                copy.path.unlink(missing_ok=True)


def _files(tree: Tree) -> Iterable[Entry]:
    return (entry for entry in tree.entries if entry.is_file and entry.size)
