"""Caches a folder's file digests. As in git, a file is unchanged if its size, times and inode are.

A file modified just before it was read is not cached, since it may change again within one clock tick. Nor is a
file that is mapped for writing (`mapped_files`).
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from functools import cached_property
from pathlib import Path

import msgpack

from config import user_cache
from config.atomic_files import write_atomically
from p2p.transfer.content import digest_of
from p2p.transfer.sending import mapped_files

VERSION = 2  # version 1 could hold outdated digests of mapped files
TICK_NS = 2_000_000_000  # the coarsest timestamp resolution among file systems
KEPT = 100  # folders
# Programs do not write these through a memory map, so the usual edit costs no search of the processes.
TEXT_SUFFIXES = (b".py", b".ipynb", b".sh", b".json", b".yaml", b".yml", b".toml", b".md", b".txt", b".log")
Stamp = tuple[int, int, int, int]


def usual_place() -> Path:
    return user_cache.folder() / "folders"


class RememberedFolder:
    """Call `chunks_of` or `note` for each file, then `save`."""

    def __init__(self, folder: Path, place: Path) -> None:
        self._file = place / digest_of(os.fsencode(folder.resolve())).hex()[:32]
        self._folder = folder
        self._began_ns = time.time_ns()
        self._known: dict[bytes, tuple[Stamp, bytes]] = {}
        self._seen: dict[bytes, tuple[Stamp, bytes]] = {}
        with suppress(OSError, ValueError, TypeError, msgpack.UnpackException):
            version, known = msgpack.unpackb(self._file.read_bytes(), use_list=False)
            self._known = dict(known) if version == VERSION else {}

    def chunks_of(self, name: bytes, status: os.stat_result) -> bytes | None:
        """The digests of a file that has not changed; None if it has to be read."""
        known = self._known.get(name)
        if known is None or known[0] != _stamp(status):
            if self._is_mapped(name, status):
                mapped_files.flush(self._folder / os.fsdecode(name))  # for callers that watch its times afterwards
            return None
        self._seen[name] = known
        return known[1]

    def note(self, name: bytes, status: os.stat_result, chunks: bytes) -> None:
        """Records the digests of a file whose `status` was stable while it was read."""
        if max(status.st_ctime_ns, status.st_mtime_ns) < self._began_ns - TICK_NS and not self._is_mapped(name, status):
            self._seen[name] = (_stamp(status), chunks)

    def _is_mapped(self, name: bytes, status: os.stat_result) -> bool:
        return not name.endswith(TEXT_SUFFIXES) and status.st_ino in self._mapped_inodes

    @cached_property
    def _mapped_inodes(self) -> set[int]:
        return mapped_files.mapped_inodes()

    def save(self) -> None:
        """Errors are ignored."""
        if self._seen == self._known:
            return
        with suppress(OSError):
            self._file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_atomically(self._file, msgpack.packb([VERSION, list(self._seen.items())]))
            for old in sorted(self._file.parent.iterdir(), key=lambda path: path.stat().st_mtime)[:-KEPT]:
                old.unlink(missing_ok=True)


def _stamp(status: os.stat_result) -> Stamp:
    return status.st_size, status.st_mtime_ns, status.st_ctime_ns, status.st_ino
