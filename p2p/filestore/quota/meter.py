"""Measures the space that some folders take, as ``du`` does, at a cost that depends on how much has changed. Blocks.

It keeps a total for each directory, and reads a directory again when inotify reports a change. A slow pass over all
directories finds what inotify misses, such as the writes of another machine.
"""

from __future__ import annotations

import os
import stat
import time
from collections import Counter
from collections.abc import Collection
from concurrent.futures import CancelledError, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field

from p2p.filestore.quota.changes import DirectoryChanges

LARGE_BYTES = 256 << 10  # larger files are counted by inode. To save memory, each link of a smaller one counts its part
CROWDED_ENTRIES = 200  # larger directories, and the slow pass, are read only while there is credit
TIME_SHARE = 0.02  # the rate at which that credit grows
MOST_CREDIT_SECONDS = 1.0
SLICE_SECONDS = 0.1  # an update starts on no further directory after this long
WAIT_SECONDS = 0.5  # a caller then gets the previous figure, so that a slow volume delays no heartbeat
PASS_SECONDS = 1.0  # the least time between the starts of two passes


class QuotaMeter:
    """Thread-safe. It reads on a thread of its own, which has the node's permissions. `roots` are real paths."""

    def __init__(self, tally: Tally) -> None:
        self._tally = tally
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="disk-meter")
        self._thread.submit(tally.update, ()).result()  # starts the thread

    def used_bytes(self, roots: Collection[str]) -> int:
        with suppress(RuntimeError, CancelledError):  # it is closed
            update = self._thread.submit(self._tally.update, roots)
            try:
                update.result(WAIT_SECONDS)
            except TimeoutError:
                update.cancel()
        return self._tally.used_bytes

    def catch_up(self, roots: Collection[str]) -> None:
        """Waits until every directory has been read once, and those that have changed so far again."""
        with suppress(RuntimeError, CancelledError):
            self._thread.submit(self._tally.hurry).result()
            is_behind = True
            while is_behind:
                is_behind = self._thread.submit(self._tally.update, roots).result()

    def close(self) -> None:
        self._thread.shutdown(cancel_futures=True)
        self._tally.close()


@dataclass(slots=True)
class _Directory:
    entries: int = 0
    small_bytes: int = 0
    large: dict[int, int] = field(default_factory=dict)  # bytes by inode
    children: dict[str, int] = field(default_factory=dict)  # inodes by path


class Tally:
    """Counts the files on one `device`. Not thread-safe."""

    def __init__(self, device: int, changes: DirectoryChanges) -> None:
        self._device = device
        self._changes = changes
        self.used_bytes = 0  # after the last update
        self._bytes = 0
        self._roots: set[str] = set()
        self._directories: dict[str, _Directory] = {}
        self._sizes: dict[int, int] = {}  # of large files, by inode
        self._holders: Counter[int] = Counter()  # how many directories have each of them
        # The directories to read. The dictionaries serve as ordered sets.
        self._changed: dict[str, None] = {}
        self._crowded: dict[str, None] = {}
        self._unread: list[str] = []
        self._pass: list[str] = []
        self._credit_seconds = MOST_CREDIT_SECONDS
        self._updated_at = time.monotonic()
        self._pass_began_at = time.monotonic()

    def update(self, roots: Collection[str]) -> bool:
        """Reads for one slice of time. Returns whether unread directories are left. No root may contain another."""
        now = time.monotonic()
        self._credit_seconds = min(self._credit_seconds + (now - self._updated_at) * TIME_SHARE, MOST_CREDIT_SECONDS)
        self._updated_at = now
        self._set_roots(set(roots))
        self._note_changes()
        if not self._pass and now - self._pass_began_at >= PASS_SECONDS:
            self._pass = list(self._directories)
            self._pass_began_at = now
        while self._changed and time.monotonic() < now + SLICE_SECONDS:
            self._read(next(iter(self._changed)))
        until = time.monotonic() + SLICE_SECONDS
        while self._unread and time.monotonic() < until:
            self._read(self._unread.pop())
        while self._crowded and self._credit_seconds > 0 and time.monotonic() < until:
            self._read_on_credit(next(iter(self._crowded)))
        while self._pass and self._credit_seconds > MOST_CREDIT_SECONDS - SLICE_SECONDS and time.monotonic() < until:
            self._read_on_credit(self._pass.pop())
        self.used_bytes = self._bytes
        return bool(self._unread)

    def hurry(self) -> None:
        """Treats the directories that have changed as unread."""
        self._note_changes()
        self._unread += [*self._changed, *self._crowded]

    def close(self) -> None:
        self._changes.close()

    def _set_roots(self, roots: set[str]) -> None:
        for path in self._roots - roots:
            self._remove(path)
        for path in roots - self._roots:
            self._add(path)
        self._roots = roots

    def _note_changes(self) -> None:
        for path in self._changes.take():
            if self._directories[path].entries > CROWDED_ENTRIES:
                self._crowded[path] = None
            else:
                self._changed[path] = None

    def _read_on_credit(self, path: str) -> None:
        began = time.monotonic()
        self._read(path)
        self._credit_seconds -= time.monotonic() - began

    def _read(self, path: str) -> None:
        self._changed.pop(path, None)
        self._crowded.pop(path, None)
        before = self._directories.get(path)
        if before is None:
            return
        self._changes.watch(path)
        now = _list(path, self._device)
        self._directories[path] = now
        self._subtract(before)
        self._bytes += now.small_bytes
        for inode, size in now.large.items():
            self._bytes += size - self._sizes.get(inode, 0)
            self._sizes[inode] = size
            self._holders[inode] += 1
        for child, _ in before.children.items() - now.children.items():
            self._remove(child)
        for child, _ in now.children.items() - before.children.items():
            self._add(child)

    def _add(self, path: str) -> None:
        self._directories.setdefault(path, _Directory())
        self._unread.append(path)

    def _remove(self, top: str) -> None:
        paths = [top]
        while paths:
            path = paths.pop()
            self._changes.unwatch(path)
            directory = self._directories.pop(path, _Directory())
            self._subtract(directory)
            paths += directory.children

    def _subtract(self, directory: _Directory) -> None:
        self._bytes -= directory.small_bytes
        for inode in directory.large:
            self._holders[inode] -= 1
            if not self._holders[inode]:
                del self._holders[inode]
                self._bytes -= self._sizes.pop(inode)


def _list(path: str, device: int) -> _Directory:
    found = _Directory()
    with suppress(OSError), os.scandir(path) as entries:  # a job may have locked it, or be deleting it
        for entry in entries:
            try:
                status = entry.stat(follow_symlinks=False)
            except OSError:
                continue
            found.entries += 1
            size = status.st_blocks * 512
            if stat.S_ISDIR(status.st_mode):
                if status.st_dev == device:
                    found.children[entry.path] = status.st_ino
                    found.small_bytes += size
            elif size >= LARGE_BYTES:
                found.large[status.st_ino] = size
            else:
                found.small_bytes += size // max(status.st_nlink, 1)
    return found
