"""Opens the files of a listing for a capture, and reads its links. Blocks. Call it on the job's behalf."""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress

from p2p.transfer.sending.scan import scan
from p2p.transfer.tree import shown
from p2p.worker.folders.folder_scan import Stamp, open_quietly
from p2p.worker.snapshots.names import parent_of
from p2p.worker.snapshots.places import Listing, SnapshotPlaces
from p2p.worker.snapshots.storing.files import ChangedSinceListing, SnapshotContents

DAMAGE = (errno.EIO, errno.EBADMSG, errno.EUCLEAN)  # a file system reports a failed checksum in one of these ways
_REPLACED = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENXIO)  # the last two: by a link, or by a socket


class Sources:
    """Opens a job's files for one capture. A path that cannot be kept is noted in `files`."""

    def __init__(self, places: SnapshotPlaces, files: SnapshotContents, is_aborted: Callable[[], bool]) -> None:
        self._places = places
        self._files = files
        self._is_aborted = is_aborted
        self._pinned: dict[bytes, int] = {}
        self._ctimes: dict[int, list[int]] | None = None

    @property
    def listing(self) -> Listing:
        return self._files.listing

    def check_aborted(self) -> None:
        if self._is_aborted():
            raise ChangedSinceListing

    def pin(self, paths: Iterable[bytes]) -> None:
        """Keeps these files open, so that the job can replace or delete them while they are read."""
        for path in paths:
            with suppress(ChangedSinceListing, OSError):  # the next use notices that too
                self._keep_open(path)

    def open_lent(self, paths: Iterable[bytes]) -> set[bytes]:
        """Returns the files that have been deleted or replaced."""
        gone = set()
        for path in paths:
            try:
                if (handle := self._keep_open(path)) is not None:
                    self._files.lent[path] = handle
            except ChangedSinceListing:
                gone.add(path)
        return gone

    def _keep_open(self, path: bytes) -> int | None:
        if path not in self._pinned and (handle := self._open(path, self._files.opened)) is not None:
            self._pinned[path] = handle
        return self._pinned.get(path)

    @contextmanager
    def opened(self, path: bytes) -> Iterator[int | None]:
        """A descriptor, or None if the file is unreadable. Raises Changed if it has been deleted or replaced."""
        with ExitStack() as stack:
            if path in self._files.skipped:
                yield None
            else:
                yield self._pinned[path] if path in self._pinned else self._open(path, stack)

    def _open(self, path: bytes, stack: ExitStack) -> int | None:
        try:
            handle = stack.enter_context(open_quietly(self._places.locate(path)))
        except PermissionError as error:
            self.note_unreadable(path, error)
            return None
        except OSError as error:
            if error.errno in _REPLACED:
                raise ChangedSinceListing from None
            raise
        status = os.fstat(handle)
        if status.st_ino != self.listing[path].inode or not stat.S_ISREG(status.st_mode):
            raise ChangedSinceListing
        return handle

    def present_stamps(self, paths: Iterable[bytes]) -> Listing:
        """Of those files that have not been deleted or replaced."""
        stamps = {}
        for path in paths:
            with suppress(ChangedSinceListing, OSError), self.opened(path) as handle:
                if handle is not None:
                    stamps[path] = Stamp.of(os.fstat(handle))
        return stamps

    def note_unreadable(self, path: bytes, error: OSError) -> None:
        self._files.skipped[path] = f"{_relative(path)} cannot be read: {error.strerror}"

    def is_as_listed(self, path: bytes, handle: int) -> bool:
        listed, now = self.listing[path], Stamp.of(os.fstat(handle))
        if now == listed:
            return True
        if now.ctime_ns in self.ctimes_of(listed.inode):
            listed = listed._replace(ctime_ns=now.ctime_ns)
        return is_as_listed(handle, listed, self._places.locate(path))

    def ctimes_of(self, inode: int) -> list[int]:
        """One for each listed name. FUSE caches the status of each name, so after a new hard link the older name still
        shows the previous ctime and link count."""
        if self._ctimes is None:
            self._ctimes = {}
            for stamp in self.listing.values():
                self._ctimes.setdefault(stamp.inode, []).append(stamp.ctime_ns)
        return self._ctimes.get(inode, [])

    def read_links(self) -> set[bytes]:
        """Also finds what cannot be kept: sockets, pipes and unreadable directories. Returns the links that have
        changed since they were listed."""
        parents = {parent_of(path) for path in self.listing}
        changed = set()
        for path, stamp in self.listing.items():
            place = self._places.of(path) if not stamp.is_file and path not in parents else None
            if place is None or (stamp.is_directory and path == place.prefix):
                continue
            inside = path[len(place.prefix) + 1 :]
            scanned = scan(place.path, [inside], lenient=True) if inside else None
            if scanned is None:
                self._files.skipped[path] = f"{_relative(path)} is not a regular file"
            elif scanned.skipped:
                self._files.skipped[path] = scanned.skipped[0].replace(shown(inside), _relative(path), 1)
            if not stamp.is_link:
                continue
            if (target := self._target_of(path)) is None:
                changed.add(path)
                continue
            with suppress(OSError):
                self._files.links[path] = self._places.listed_link(path, self.listing)
            if scanned is not None and scanned.tree.entries:
                self._files.entries[path] = scanned.tree.entries[0]._replace(path=path)
            else:
                self._files.outside_links[path] = target
        return changed

    def _target_of(self, link: bytes) -> bytes | None:
        """None if the link is not as it was listed."""
        location = self._places.locate(link)
        with suppress(OSError):
            target = os.readlink(location)  # noqa: PTH115 - bytes
            if Stamp.of(os.lstat(location)) == self.listing[link]:
                return target
        return None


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
