"""Judges whether one attempt reads its restored checkpoints before it replaces them. Blocks.

There are two kinds of evidence. inotify gives the order of reads and writes, and works on ``noatime`` mounts. The
access time shows memory maps, ignores the node's own reads (`open_quietly`), and outlasts a restart of the node.
A file without either kind of evidence makes the verdict unknown, because a false alarm is worse than no warning.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Collection, Iterable, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from typing import NamedTuple

from p2p.job_folder.folder_scan import Stamp, open_quietly
from p2p.snapshots.first_access import AccessKind, FirstAccess
from p2p.snapshots.growth import TAIL_BYTES
from p2p.snapshots.listing.places import Listing, SnapshotPlaces
from p2p.snapshots.names import FileRole, parent_of, role_of
from p2p.worker.snapshots.resume_check import roles

MOST_FILES = 500  # of an attempt are observed: the newest of those that look most like checkpoints
MOST_HELD = 32  # descriptors of an attempt, which keep the access times of deleted files


class RestoredFile(NamedTuple):
    """A file as it was restored. `atime_ns` is None if reads do not change its access time."""

    path: bytes
    stamp: Stamp
    tail: bytes
    atime_ns: int | None


class ResumeVerdict(NamedTuple):
    """Whether a program has read its restored checkpoints.

    `has_read` is None if that cannot be observed. `saved` is the path that the program wrote although it had read
    nothing. `read_at` is the time of the checkpoint that it read, if it probably continues from that checkpoint.
    """

    has_read: bool | None
    saved: bytes = b""
    read_at: float = 0.0

    @property
    def is_final(self) -> bool:
        return self.has_read is not False or bool(self.saved)


@dataclass(slots=True)
class _File:
    version: RestoredFile
    watch: int | None = None
    held: int | None = None
    is_appended: bool = False
    is_replaced: bool = False


class _Unobservable(Exception):
    """The program may have read a file."""


class RestoredFiles:
    """The restored files of one attempt, and the evidence of whether its program has read them.

    `present` are all paths that existed at the start. Not thread-safe. Use it with the permissions of the job's user.
    """

    def __init__(
        self,
        places: SnapshotPlaces,
        events: FirstAccess,
        present: Collection[bytes],
        versions: Iterable[RestoredFile] = (),
    ) -> None:
        self._places, self._events = places, events
        self._files = {version.path: _File(version) for version in versions}  # newest first
        self._earlier, self._judged = roles.EarlierSaves(present), set(present)
        self._records_reads: dict[int, bool] = {}  # by device

    @property
    def versions(self) -> list[RestoredFile]:
        return [file.version for file in self._files.values()]

    def observe(self, checkpoints: Listing, captured: Collection[bytes]) -> None:
        """Starts to observe these files before the job starts, and changes none of their times. `captured` are the
        paths that the next snapshot need not read."""
        newest_first = sorted(checkpoints, key=lambda path: -checkpoints[path].mtime_ns)
        chosen = set(sorted(newest_first, key=role_of, reverse=True)[:MOST_FILES])
        for path in filter(chosen.__contains__, newest_first):
            with suppress(OSError):  # the job cannot read it either
                version, has_events = self._try_out(path)
                watch = self._events.watch(self._places.locate(path)) if has_events and path in captured else None
                file = self._files[path] = _File(version, watch)
                if watch is None and version.atime_ns is not None:
                    self._hold(file, path)

    def _try_out(self, path: bytes) -> tuple[RestoredFile, bool]:
        """Reads the file to see whether inotify reports that. The first read fills the cache, as the restore has."""
        location, watch = self._places.locate(path), None
        try:
            with open_quietly(location) as handle:
                offset = max(os.fstat(handle).st_size - TAIL_BYTES, 0)
                os.pread(handle, TAIL_BYTES, offset)
                watch = self._events.watch(location)
                tail = os.pread(handle, TAIL_BYTES, offset)
                self._events.collect()
                status = os.fstat(handle)
                atime_ns = status.st_atime_ns if self._shows_read(handle, location) else None
                return RestoredFile(path, Stamp.of(status), tail, atime_ns), self._events.of(watch) is AccessKind.READ
        finally:
            self._events.forget(watch)

    def _shows_read(self, handle: int, location: bytes) -> bool:
        """With ``relatime``, a read changes only an access time that is not after the file's other times."""
        status = os.fstat(handle)
        if status.st_atime_ns >= max(status.st_ctime_ns, status.st_mtime_ns):
            return False
        if status.st_dev not in self._records_reads:
            folders = (os.fsencode(self._places.folder), parent_of(location))
            self._records_reads[status.st_dev] = _records_reads(status.st_dev, *folders)
        return self._records_reads[status.st_dev] and not os.fstatvfs(handle).f_flag & os.ST_NOATIME

    def was_read(self) -> bool:
        """Whether inotify has reported a read. Unlike `look`, this lists no files."""
        self._events.collect()
        return any(self._events.of(file.watch) is AccessKind.READ for file in self._files.values())

    def look(self) -> ResumeVerdict:
        # In this order, the events include every read that preceded a change in the listing.
        listing = self._places.list()
        self._events.collect()
        by_identity = {_identity(stamp): path for path, stamp in listing.items()}
        is_known = True
        for file in self._files.values():
            try:
                if not file.is_replaced and self._is_read(file, listing, by_identity):
                    return ResumeVerdict(True, read_at=self._resumed_at(file.version))
            except _Unobservable:
                is_known = False
        if not is_known:
            return ResumeVerdict(None)
        essential = roles.essential([path for path, file in self._files.items() if not file.is_appended])
        replaced = next((path for path in essential if self._files[path].is_replaced), None)
        return ResumeVerdict(False, replaced or self._new_run(listing))

    def _resumed_at(self, read: RestoredFile) -> float:
        """A program may also look at its best model, or at a file that is no checkpoint."""
        is_checkpoint = b"best" not in read.path and read.path in roles.essential(list(self._files))
        return read.stamp.mtime_ns / 1e9 if is_checkpoint and role_of(read.path) > FileRole.UNKNOWN else 0.0

    def _is_read(self, file: _File, listing: Listing, by_identity: Mapping[tuple[int, int], bytes]) -> bool:
        """If it is not, notes whether the file was replaced or appended to."""
        path, stamp, _, atime_ns = file.version
        now, access = listing.get(path), self._events.of(file.watch)
        is_in_place = now is not None and now.inode == stamp.inode
        found = by_identity.get(_identity(stamp)) or (path if is_in_place else None)
        if access is AccessKind.READ:
            # A snapshot reads a file again after a rename or a chmod. Only the access time tells that from the program.
            is_moved = _identity(stamp) in by_identity and now != stamp
            if not is_moved or atime_ns is None:
                return True
            access = AccessKind.UNKNOWN
        has_grown = is_in_place and access is not AccessKind.DELETED and self._has_grown(file.version, listing[path])
        if access is AccessKind.UNKNOWN or (access is AccessKind.WRITTEN and has_grown):
            self._events.forget(file.watch)
            file.watch = None
            if atime_ns is None:
                raise _Unobservable
            if found is not None:
                self._hold(file, found)
            if self._atime_ns(file, found) != atime_ns:
                return True
        elif access is AccessKind.NONE:
            if found is not None and atime_ns is not None:
                with suppress(_Unobservable):  # it was deleted just now
                    if self._is_mapped(file, found):
                        return True
            if found in (None, path):  # it is unchanged, or it is deleted and some process still has it open
                return False
        if now is not None and now.inode != stamp.inode and (now.size, now.mtime_ns) == (stamp.size, stamp.mtime_ns):
            raise _Unobservable  # another member of a gang has restored it again on a shared disk
        file.is_appended = has_grown
        file.is_replaced = now is not None and now.mtime_ns != stamp.mtime_ns and not has_grown
        return False

    def _is_mapped(self, file: _File, path: bytes) -> bool:
        """Whether the access time has changed without an event."""
        has_changed = self._atime_ns(file, path) != file.version.atime_ns
        if has_changed:
            self._events.collect()
        return has_changed and self._events.of(file.watch) in (AccessKind.NONE, AccessKind.READ)

    def _hold(self, file: _File, path: bytes) -> None:
        if file.held is None and sum(other.held is not None for other in self._files.values()) < MOST_HELD:
            with suppress(OSError):
                file.held = os.open(self._places.locate(path), os.O_PATH | os.O_NOFOLLOW)

    def _atime_ns(self, file: _File, path: bytes | None) -> int:
        with suppress(OSError):
            if file.held is not None:
                return os.fstat(file.held).st_atime_ns
            if path is not None:
                return os.lstat(self._places.locate(path)).st_atime_ns
        raise _Unobservable

    def _has_grown(self, version: RestoredFile, now: Stamp) -> bool:
        if now.size <= version.stamp.size or role_of(version.path) is FileRole.WEIGHTS:
            return False
        with suppress(OSError), open_quietly(self._places.locate(version.path)) as handle:
            return _ends_with(handle, version.stamp.size, version.tail)
        return False

    def _new_run(self, listing: Listing) -> bytes:
        """A new checkpoint that does not continue the restored ones, or nothing."""
        new = sorted(path for path in listing.keys() - self._judged if listing[path].is_file and listing[path].size)
        self._judged.update(new)
        if new and (unreturned := self._places.unreturned(listing)):
            new = [path for path in new if path not in unreturned]
        return max(filter(self._earlier.starts_again, new), key=role_of, default=b"")

    def close(self) -> None:
        for file in self._files.values():
            self._events.forget(file.watch)
            if file.held is not None:
                os.close(file.held)
        self._files = {}
        self._events.close_if_unused()


def _ends_with(handle: int, size: int, tail: bytes) -> bool:
    """Whether the first `size` bytes of an open file end with `tail`."""
    return not tail or os.pread(handle, len(tail), max(size - len(tail), 0)) == tail


def _identity(stamp: Stamp) -> tuple[int, int]:
    """Stays the same when a file is renamed. The time is part of it, because inode numbers are reused."""
    return stamp.inode, stamp.mtime_ns


def _records_reads(device: int, own_folder: bytes, folder: bytes) -> bool:
    """Whether a read from the cache changes an access time on this device. Trying that with a restored file would
    change its ctime. In the `folder` of such a file, only a probe without a name leaves the times as they are."""
    with suppress(OSError), ExitStack() as stack:
        if os.stat(own_folder).st_dev == device:  # noqa: PTH116 - bytes
            probe = stack.enter_context(tempfile.TemporaryFile(dir=own_folder)).fileno()
        else:
            stack.callback(os.close, probe := os.open(folder, os.O_TMPFILE | os.O_RDWR, 0o600))
        os.write(probe, b"probe")
        os.pread(probe, 1, 0)
        os.utime(probe, (0, os.fstat(probe).st_mtime))
        before_ns = os.fstat(probe).st_atime_ns
        os.pread(probe, 1, 0)
        return os.fstat(probe).st_atime_ns != before_ns
    return False
