"""Copies or links a job's files into a staging folder, and checks that each is as it was listed. Blocks.

A few small files are staged in memory instead, which costs less than creating the folder.

Copying has two steps, so that a paused job waits only for the first. That step takes what the job is about to change.
The second takes the other files, and the old part of large files that have only been seen to grow. That part must then
have the same digests as in the previous snapshot.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import cached_property, partial
from pathlib import Path
from typing import NamedTuple

from p2p.filestore.loans import LARGE_BYTES
from p2p.system.job_user import as_node
from p2p.system.syscalls import copy_range
from p2p.transfer.content import CHUNK_BYTES, DIGEST_BYTES, read_fully
from p2p.transfer.durable import write_behind
from p2p.transfer.sending.scan import scan
from p2p.transfer.tree import Entry
from p2p.worker.folders.folder_scan import Stamp, open_quietly
from p2p.worker.snapshots.growth import Mark
from p2p.worker.snapshots.names import parent_of
from p2p.worker.snapshots.places import Places, user_path
from p2p.worker.snapshots.storing.files import Changed, Files

PINNED = 100  # this many of the newest files are opened first, so the job can replace them during the copy
MEMORY_FILES = 16
MEMORY_BYTES = 128 << 10  # of these files together


class Plan(NamedTuple):
    """How the files of a running job are captured."""

    growing: Mapping[bytes, Mark] = {}  # may grow meanwhile, and are cut at their listed length
    urgent: Collection[bytes] = ()  # copied in the first step, as are the newest small files
    extended: Collection[bytes] = ()  # urgent, but probably begin with their previous version
    lent: Collection[bytes] = ()


class _Range(NamedTuple):
    """The arguments of `Staging._copy_range`."""

    path: bytes
    source: int
    number: int
    offset: int
    end: int


class Staging:
    """Fills in `files` for the `paths`. Create it and call `link` as the node, and the other methods on the job's
    behalf. They raise Changed and OSError."""

    def __init__(
        self,
        places: Places,
        files: Files,
        paths: Collection[bytes],
        growing: Mapping[bytes, Mark],
        is_aborted: Callable[[], bool],
    ) -> None:
        self._places, self._files, self._growing, self._is_aborted = places, files, growing, is_aborted
        is_small = len(paths) <= MEMORY_FILES and sum(files.listing[path].size for path in paths) <= MEMORY_BYTES
        self.folder: Path | None = None if is_small else files.staging
        self._pinned: dict[bytes, int | None] = {}
        self._rest: list[bytes | _Range] = []  # bound methods would form a cycle that keeps the listing in memory
        self._old_digests: dict[bytes, bytes] = {}  # from the second chunk on, because a header often changes

    def copy_urgent(self, paths: Sequence[bytes], urgent: Collection[bytes], previous: Mapping[bytes, Entry]) -> None:
        """The first step. `paths` has the newest first, and `previous` the versions that they probably extend."""
        self._pinned = {path: self._open(path, self._files.opened) for path in paths[:PINNED]}
        self.read_links()
        for path in paths:
            if path in urgent or (path in self._pinned and self._files.listing[path].size < LARGE_BYTES):
                self._copy(path, previous.get(path) if path in self._pinned else None)
            else:
                self._rest.append(path)

    def copy_rest(self) -> None:
        for part in self._rest:
            if isinstance(part, _Range):
                self._copy_range(*part)
            else:
                self._copy(part)

    def copy_all(self, paths: Iterable[bytes]) -> None:
        for path in paths:
            self._copy(path)

    def changed_in_place(self) -> list[bytes]:
        """The files whose old part was copied too late. Call it when they have been hashed."""
        entries, old = self._files.entries, self._old_digests
        return [path for path in old if not entries[path].content.startswith(old[path], DIGEST_BYTES)]

    def open_lent(self, paths: Iterable[bytes]) -> None:
        for path in paths:
            if (handle := self._open(path, self._files.opened)) is not None:
                self._files.lent[path] = handle

    def _copy(self, path: bytes, previous: Entry | None = None) -> None:
        with ExitStack() as stack:
            source = self._pinned[path] if path in self._pinned else self._open(path, stack)
            if source is None:
                return
            if self.folder is None:
                self._copy_to_memory(path, source)
            else:
                self._copy_to_folder(path, source, previous)
            if os.fstat(source).st_size > self._files.listing[path].size:
                self._files.grown.add(path)

    def _copy_to_memory(self, path: bytes, source: int) -> None:
        listed = self._files.listing[path]
        data = read_fully(source, listed.size, 0) if listed.size else b""
        if len(data) < listed.size or (data and not self._is_intact(path, source)):
            raise Changed(f"{user_path(path)} changed while it was read")
        self._files.entries[path] = self._files.entry(path, data, listed.mode)

    def _copy_to_folder(self, path: bytes, source: int, previous: Entry | None) -> None:
        size, old_chunks = self._files.listing[path].size, previous.size // CHUNK_BYTES if previous else 0
        number = len(self._files.staged)
        copy = partial(self._copy_range, path, source, number)
        self._files.staged.append(path)
        if previous is not None and old_chunks > 1:
            copy(0, CHUNK_BYTES)
            copy(old_chunks * CHUNK_BYTES, size)
            self._rest.append(_Range(path, source, number, CHUNK_BYTES, old_chunks * CHUNK_BYTES))
            self._old_digests[path] = previous.content[DIGEST_BYTES : old_chunks * DIGEST_BYTES]
        else:
            copy(0, size)

    def _copy_range(self, path: bytes, source: int, number: int, offset: int, end: int) -> None:
        with as_node():
            target = os.open(self._files.staging / str(number), os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            while offset < end:
                length = copy_range(source, target, offset, min(CHUNK_BYTES, end - offset))
                if not length or self._is_aborted() or not (path in self._old_digests or self._is_intact(path, source)):
                    raise Changed(f"{user_path(path)} changed while it was read")
                write_behind(target, offset, length)
                offset += length
        finally:
            os.close(target)

    def _is_intact(self, path: bytes, handle: int) -> bool:
        listed, now = self._files.listing[path], Stamp.of(os.fstat(handle))
        if now == listed:
            return True
        if path in self._growing and now.inode == listed.inode and now.size > listed.size:
            return self._growing[path].holds(handle)
        if now.ctime_ns in self._ctimes[listed.inode]:
            listed = listed._replace(ctime_ns=now.ctime_ns)
        return is_as_listed(handle, listed, self._places.locate(path))

    @cached_property
    def _ctimes(self) -> dict[int, list[int]]:
        """By inode, one for each listed name. FUSE caches the status of each name, so after a new hard link the older
        name still shows the previous ctime and link count."""
        ctimes: dict[int, list[int]] = {}
        for stamp in self._files.listing.values():
            ctimes.setdefault(stamp.inode, []).append(stamp.ctime_ns)
        return ctimes

    def link(self, path: bytes) -> bool:
        """Stages a file without asking for space, and returns whether that is possible. A file that has other hard
        links may be the user's own, which must stay writable. A restricted job could keep a file open, and change it
        in the store."""
        if self._places.job.is_restricted:
            return False
        if self.folder is None:
            self._copy(path)
            return True
        if len(self._ctimes[self._files.listing[path].inode]) > 1:
            return False
        location = self._places.locate(path)
        try:
            if os.lstat(location).st_nlink > 1 or not os.access(location, os.R_OK):
                return False
            os.link(location, f"{self._files.staging}/{len(self._files.staged)}")
        except OSError:
            return False
        self._files.staged.append(path)
        return True

    def _open(self, path: bytes, stack: ExitStack) -> int | None:
        try:
            return stack.enter_context(open_quietly(self._places.locate(path)))
        except PermissionError as error:
            self._files.skipped[path] = f"{_relative(path)} cannot be read: {error.strerror}"
            return None
        except (FileNotFoundError, NotADirectoryError):
            raise Changed(f"{user_path(path)} was deleted while it was read") from None

    def read_links(self) -> None:
        """Reads links, and finds what cannot be kept: sockets, pipes and unreadable directories."""
        parents = {parent_of(path) for path in self._files.listing}
        for path, stamp in self._files.listing.items():
            place = self._places.of(path) if not stamp.is_file and path not in parents else None
            if place is None or (stamp.is_directory and path == place.prefix):
                continue
            scanned = scan(place.path, [path[len(place.prefix) + 1 :]], lenient=True) if path != place.prefix else None
            if scanned is None or scanned.skipped:
                self._files.skipped[path] = (
                    scanned.skipped[0] if scanned else f"{_relative(path)} is not a regular file"
                )
            if stat.S_ISLNK(stamp.mode):
                location = self._places.locate(path)
                try:
                    target, now = os.readlink(location), Stamp.of(os.lstat(location))  # noqa: PTH115 - bytes
                except OSError:
                    now = None
                if now != stamp:
                    raise Changed(f"{user_path(path)} changed while it was read")
                if scanned is not None and scanned.tree.entries:
                    self._files.entries[path] = scanned.tree.entries[0]._replace(path=path)
                else:
                    self._files.outside_links[path] = target


def is_as_listed(handle: int, listed: Stamp, location: bytes) -> bool:
    """A program can set the modification time back, but not the ctime. That also changes without a write, when the
    file is deleted or renamed."""
    now = Stamp.of(os.fstat(handle))
    if (now.inode, now.last_write) != (listed.inode, listed.last_write):
        return False
    if now.ctime_ns != listed.ctime_ns:
        with suppress(OSError):
            return os.lstat(location).st_ino != listed.inode
    return True


def _relative(path: bytes) -> str:
    return repr(os.fsdecode(path.partition(b"/")[2][:200]))
