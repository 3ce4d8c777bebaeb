"""Compares a local folder with the layout that it should have, and decides what to write, delete and leave alone.

Only what `fetch_log` recognizes is replaced or deleted. Nothing is written through a symbolic link. Blocks.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from p2p.transfer.content import CHUNK_BYTES, digests_to_copy, hash_file
from p2p.transfer.fetching.fetch_log import FetchedEntry, FetchLog
from p2p.transfer.fetching.layout import FetchLayout, local_path, parents
from p2p.transfer.tree import Entry


class FolderChanges:
    """`write` has the paths to create or replace, `delete` those to remove, and `differing` those that must not be
    touched. `replaced` has the status of the fetched files among `write`.

    `proving_time` returns a modification time that only a fetched copy of this entry has, if there is one.
    `is_selected` tells whether a fetched entry that is not in the layout was looked for: only then has the job deleted
    it. With `overwrite`, other local files are replaced too."""

    def __init__(
        self,
        folder: Path,
        layout: FetchLayout,
        log: FetchLog,
        *,
        proving_time: Callable[[Entry], int | None],
        is_selected: Callable[[Entry], bool],
        overwrite: bool,
    ) -> None:
        self._folder, self._log, self._proving_time, self._overwrite = folder, log, proving_time, overwrite
        self.write: list[bytes] = []
        self.delete: set[bytes] = set()
        self.differing: list[bytes] = []
        self.replaced: dict[bytes, os.stat_result] = {}
        self._local = LocalFolder(folder)
        for path, (entry, _) in list(log.written.items()):
            if path not in layout.placed and path not in layout.folders and not is_selected(entry):
                continue
            if path not in layout.placed or stat.S_ISDIR(entry.mode) != (path in layout.folders):
                self._check_obsolete(path)
        self._emptied = {above for path in self.delete for above in parents(path)}
        for path, placed in layout.placed.items():
            self._check(placed.entry._replace(path=path))

    def local_chunks(self) -> dict[bytes, tuple[Path, int]]:
        """Where the chunks of the fetched files are, by digest."""
        return {
            digest: (local_path(self._folder, path), number * CHUNK_BYTES)
            for path, (entry, _) in self._log.written.items()
            if entry.is_file
            for number, digest in digests_to_copy(entry.content)
        }

    def _check_obsolete(self, path: bytes) -> None:
        status = self._local.status(path)
        if status is not None and self._log.unchanged(path, local_path(self._folder, path), status):
            self.delete.add(path)
            return
        del self._log.written[path]
        if status is not None:
            self.differing.append(path)

    def _check(self, entry: Entry) -> None:
        path, status = entry.path, self._local.status(entry.path)
        if status is None:
            blocked = any(self._blocks(above) for above in parents(path) if not self._local.is_real_folder(above))
            (self.differing if blocked else self.write).append(path)
        elif stat.S_ISDIR(status.st_mode):
            if not stat.S_ISDIR(entry.mode):
                (self.write if path and self._becomes_empty(path) else self.differing).append(path)
            elif path in self._emptied:
                self._log.written[path] = FetchedEntry(entry, status.st_mtime_ns)
        elif path in self.delete:
            self.write.append(path)
        else:
            self._check_file(entry, status)

    def _check_file(self, entry: Entry, status: os.stat_result) -> None:
        path, local = entry.path, local_path(self._folder, entry.path)
        known = self._log.unchanged(path, local, status)
        is_ours = known is not None or self._log.has_mark(path, status)
        if self._is_same(entry, status) if known is None else _essence(known) == _essence(entry):
            if is_ours or path in self._log.written:
                self._log.written[path] = FetchedEntry(entry, status.st_mtime_ns)
            return
        if is_ours:
            self.replaced[path] = status
        may_replace = is_ours or (not stat.S_ISDIR(entry.mode) and self._overwrite)
        (self.write if may_replace else self.differing).append(path)

    def _is_same(self, entry: Entry, status: os.stat_result) -> bool:
        is_alike = entry.is_file and stat.S_ISREG(status.st_mode) and status.st_size == entry.size
        return (is_alike and status.st_mtime_ns == self._proving_time(entry)) or self._local.has(entry, status)

    def _blocks(self, path: bytes) -> bool:
        return path not in self.delete and self._local.status(path) is not None

    def _becomes_empty(self, path: bytes) -> bool:
        """Whether a folder disappears together with the paths in `delete`."""
        below = [path + b"/" + os.fsencode(child.name) for child in local_path(self._folder, path).iterdir()]
        if not below:
            return path in self.delete
        return all(
            self._becomes_empty(child) if self._local.is_real_folder(child) else child in self.delete for child in below
        )


class LocalFolder:
    """Reads a folder without following links. It remembers what it has found, so it serves one comparison."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._is_folder = {b"": True}
        self._hashes: dict[bytes, tuple[int, bytes]] = {}

    def status(self, path: bytes) -> os.stat_result | None:
        """None if the path does not exist, or is below something other than a folder."""
        if not self.is_real_folder(path.rpartition(b"/")[0]):
            return None
        try:
            return local_path(self._folder, path).lstat()
        except (FileNotFoundError, NotADirectoryError):
            return None

    def is_real_folder(self, path: bytes) -> bool:
        """A link to a folder is not one: it may lead anywhere."""
        if path not in self._is_folder:
            status = self.status(path)
            self._is_folder[path] = status is not None and stat.S_ISDIR(status.st_mode)
        return self._is_folder[path]

    def has(self, entry: Entry, status: os.stat_result) -> bool:
        """Whether the entry's path, which has this status, has its content."""
        local = local_path(self._folder, entry.path)
        if stat.S_IFMT(status.st_mode) != stat.S_IFMT(entry.mode):
            return False
        if not entry.is_file:
            return not entry.is_link or os.fsencode(local.readlink()) == entry.content
        if status.st_size == entry.size and entry.path not in self._hashes:
            with suppress(OSError), local.open("rb") as file:
                self._hashes[entry.path] = hash_file(file.fileno())
        return self._hashes.get(entry.path) == (entry.size, entry.content)


def _essence(entry: Entry) -> tuple[int, int, bytes]:
    return stat.S_IFMT(entry.mode), entry.mode & 0o100, entry.content
