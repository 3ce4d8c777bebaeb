"""Copies a job's changed files, and proves that each copy shows its file at the instant of a capture. Blocks.

**A copy counts only with one of two proofs**, because a program may write to a file while it is being read:

- A file that is at rest is copied after the instant, and its stamp must not change until the copy is complete.
- A *busy* file is expected to change. It is copied before the instant, until two readings are equal, and is read once
  more after it. A chunk that differs then is accepted only while the file provably holds still, which usually takes a
  pause.

Whether a file is busy is a guess. A wrong one makes a try fail, and never makes a copy wrong.

`p2p.snapshots.instant` calls the methods of `MirrorCopier` in order. That class opens the job's files through
`Sources`, and keeps a `FileCopy` of each in the `Mirror`.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Callable, Collection, Iterable, Iterator, Set
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import count, filterfalse, groupby
from pathlib import Path

from p2p.job_folder.folder_scan import Stamp, open_quietly
from p2p.snapshots.listing.places import Listing, SnapshotPlaces
from p2p.snapshots.names import parent_of
from p2p.snapshots.storing.files import ChangedSinceListing, SnapshotContents, StagingFolder
from p2p.system.job_user import as_node
from p2p.system.syscalls import copy_range, wait_for_writes
from p2p.transfer.content import CHUNK_BYTES, read_fully
from p2p.transfer.durable import delete, write_behind
from p2p.transfer.holes import BLOCK_BYTES, data_bytes, data_ranges, pieces_with_data, write_fully
from p2p.transfer.sending.scan import scan
from p2p.transfer.tree import shown

CATCH_UP_ROUNDS = 20  # to find the same stamps twice in a row

PIECE_BYTES = 128 << 10  # compared at a time, so that both sides stay in the processor's cache

DAMAGE = (errno.EIO, errno.EBADMSG, errno.EUCLEAN)  # a file system reports a failed checksum in one of these ways
_REPLACED = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENXIO)  # the last two: by a link, or by a socket


class Mirror:
    """The copies of one folder. They outlast a failed try, so that the next reads only what has changed since."""

    def __init__(self, parent: str) -> None:
        self.folder = StagingFolder(parent)
        self.copies: dict[bytes, FileCopy] = {}
        self._names = count()

    def copy_of(self, path: bytes, inode: int) -> FileCopy:
        """The existing copy of this file, or an empty one."""
        if path in self.copies and self.copies[path].inode != inode:
            self.drop([path])
        if path not in self.copies:
            self.copies[path] = FileCopy(self.folder.path() / str(next(self._names)), inode)
        return self.copies[path]

    def drop(self, paths: Iterable[bytes]) -> None:
        with as_node():
            for path in self.copies.keys() & paths:
                self.copies.pop(path).location.unlink(missing_ok=True)

    def discard(self) -> None:
        self.copies = {}
        if self.folder.created is not None:
            delete(self.folder.created)
            self.folder.created = None


class MirrorCopier:
    """Copies the files of one try, and adds those whose copies it cannot prove to `changed`.

    Call its methods on the job's behalf. If the disk reports an error for a file, they raise OSError. With
    `skips_damaged`, such a file counts as unreadable instead.
    """

    def __init__(self, mirror: Mirror, sources: Sources, *, skips_damaged: bool = False) -> None:
        self._skips_damaged = skips_damaged
        self._mirror = mirror
        self._sources = sources
        self._confirmed: dict[bytes, set[int]] = {}  # the chunks of busy files that were read after the instant
        self.changed: set[bytes] = set()
        self.too_recent: set[bytes] = set()  # busy files whose stamps are too new to show another write
        self.grown: set[bytes] = set()

    def copy_resting(self, paths: Iterable[bytes]) -> None:
        """Call it after the instant."""
        for path in paths:
            copy = self._mirror.copies.get(path)
            if path not in self.changed and (copy is None or copy.exact != self._sources.listing[path]):
                with self._noting_change(path), self._sources.opened(path) as source:
                    if source is not None:
                        self._copy_resting(path, source)

    def _copy_resting(self, path: bytes, source: int) -> None:
        stamp = self._sources.listing[path]
        self._mirror.drop([path])
        copy = self._mirror.copy_of(path, stamp.inode)
        try:
            copy.resize(source, stamp.size, partial(self._check_stamp, path, source))
            self._check_stamp(path, source)
        except (ChangedSinceListing, OSError):
            self._mirror.drop([path])
            raise
        copy.exact = stamp

    def _check_stamp(self, path: bytes, source: int) -> None:
        self._sources.check_aborted()
        if path in self.too_recent or not self._sources.is_as_listed(path, source):
            raise ChangedSinceListing

    def copy_unpaused(self, paths: Iterable[bytes]) -> None:
        """For a job that has exited. A file that another program changes meanwhile is copied again as a busy one."""
        self.copy_resting(paths)
        busy = list(self.changed)
        self.changed.clear()
        self.refresh(busy)
        self.changed.update(filterfalse(self.is_steady, busy))
        self.catch_up(busy)
        self.confirm_rest(busy, lambda path: False)

    # -- busy files, in the order of the calls -------------------------------------------------------------------------

    def refresh(self, paths: Iterable[bytes]) -> None:
        """Reads each file until two readings are equal, but at most twice. Files that were changed or deleted since
        the listing are left to `catch_up`."""
        paths = list(paths)
        self._refresh(paths)
        self._refresh([path for path in paths if not self.is_steady(path)])

    def _refresh(self, paths: Iterable[bytes]) -> None:
        for path in paths:
            try:
                with self._noting_damage(path), self._sources.opened(path) as source:
                    if source is not None:
                        self._read_again(self._mirror.copy_of(path, self._sources.listing[path].inode), source)
            except ChangedSinceListing:
                self._mirror.drop([path])

    def _read_again(self, copy: FileCopy, source: int) -> None:
        size = os.fstat(source).st_size
        copy.is_steady = 0 < copy.size <= size or copy.size == size
        copy.resize(source, min(copy.size, size), self._sources.check_aborted)
        for number in sorted(copy.chunks(source)):
            self._sources.check_aborted()
            copy.is_steady &= not copy.update(source, number)
        copy.resize(source, size, self._sources.check_aborted)

    def is_steady(self, path: bytes) -> bool:
        return path in self._mirror.copies and self._mirror.copies[path].is_steady

    def catch_up(self, paths: Collection[bytes]) -> Listing:
        """Copies what was appended, until a whole round finds nothing new. That round's start is the instant, and the
        result has the stamps at that time. Each header is read again too, because it often counts what follows."""
        stamps: Listing = {}
        moving: list[bytes] = []
        for _ in range(CATCH_UP_ROUNDS):
            moving = [path for path in paths if path not in self.changed and self._follow(path, stamps)]
            if not moving:
                break
        self.changed.update(moving)
        self.too_recent = {path for path, stamp in stamps.items() if stamp != self._sources.listing[path]}
        return stamps

    def _follow(self, path: bytes, stamps: Listing) -> bool:
        """Returns whether the file has changed since the last round."""
        with self._noting_change(path), self._sources.opened(path) as source:
            if source is None or (stamp := Stamp.of(os.fstat(source))) == stamps.get(path):
                return False
            copy = self._mirror.copy_of(path, stamp.inode)
            copy.resize(source, stamp.size, self._sources.check_aborted)
            copy.copy_header(source)
            stamps[path] = stamp
            return True
        return False

    def confirm_hot(self, paths: Iterable[bytes], trusts_stamp: Callable[[bytes], bool]) -> None:
        """Reads the chunks that are likely to change. The listing must have the stamps of the instant by now. A file
        holds still if its stamp is unchanged, and the caller `trusts_stamp`."""
        for path, copy, source in self._unrefuted(paths):
            with self._noting_change(path):
                self._confirm(path, source, copy.hot_chunks(), trusts_stamp, must_be_still=not copy.is_steady)

    def confirm_rest(self, paths: Iterable[bytes], trusts_stamp: Callable[[bytes], bool]) -> None:
        for path, copy, source in self._unrefuted(paths):
            with self._noting_change(path):
                self._confirm(path, source, copy.chunks(source), trusts_stamp, must_be_still=False)
                size = os.fstat(source).st_size
                if size < copy.size:
                    raise ChangedSinceListing
                if size > copy.size:
                    self.grown.add(path)

    def _unrefuted(self, paths: Iterable[bytes]) -> Iterator[tuple[bytes, FileCopy, int]]:
        for path in paths:
            if path in self._mirror.copies and path not in self.changed:
                with self._noting_change(path), self._sources.opened(path) as source:
                    if source is not None:
                        yield path, self._mirror.copies[path], source

    def _confirm(
        self, path: bytes, source: int, chunks: Set[int], trusts_stamp: Callable[[bytes], bool], *, must_be_still: bool
    ) -> None:
        confirmed = self._confirmed.setdefault(path, set())
        for number in sorted(chunks - confirmed):
            self._sources.check_aborted()
            if self._mirror.copies[path].update(source, number, is_hurried=True) or must_be_still:
                self._check_stamp(path, source)
                if not trusts_stamp(path):
                    raise ChangedSinceListing
            confirmed.add(number)

    @contextmanager
    def _noting_change(self, path: bytes) -> Iterator[None]:
        try:
            with self._noting_damage(path):
                yield
        except ChangedSinceListing:
            self.changed.add(path)

    @contextmanager
    def _noting_damage(self, path: bytes) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            if not self._skips_damaged or error.errno not in DAMAGE:
                raise
            self._sources.note_unreadable(path, error)
            self._mirror.drop([path])


# -- the copy of one file ----------------------------------------------------------------------------------------------


class FileCopy:
    """A copy of one file, with its holes. An update rewrites only the blocks that differ.

    Each method reads the file from the descriptor `source`, and raises Changed if it has become too short.
    It first waits for a write in progress, so that it sees no part of one."""

    def __init__(self, location: Path, inode: int) -> None:
        self.location = location
        self.inode = inode
        self.size = 0
        self.exact: Stamp | None = None  # with which the file is known to have the content of this copy
        self.is_steady = False  # the last two readings were equal
        self.rewritten: set[int] = set()  # the numbers of the chunks in which a reading has found a difference

    def data_bytes(self) -> int:
        with self._target() as target:
            return data_bytes(target, self.size)

    def resize(self, source: int, size: int, check: Callable[[], None]) -> None:
        """Copies the file from the end of this copy up to `size`, or cuts the copy. Calls `check` after each chunk."""
        self.exact = None
        wait_for_writes(source)
        with self._target() as target:
            try:
                for offset, end in data_ranges(source, self.size, size):
                    self._append(source, target, offset, end, check)
                self.size = size
            finally:
                os.ftruncate(target, self.size)

    def _append(self, source: int, target: int, offset: int, end: int, check: Callable[[], None]) -> None:
        while offset < end:
            length = copy_range(source, target, offset, min(CHUNK_BYTES, end - offset))
            if not length:
                raise ChangedSinceListing
            write_behind(target, offset, length)
            self.size = offset = offset + length
            check()

    def copy_header(self, source: int) -> None:
        with self._target() as target:
            write_fully(target, read_fully(source, min(self.size, BLOCK_BYTES), 0), 0)

    def chunks(self, source: int) -> set[int]:
        """The numbers of the chunks in which the file or the copy has data."""
        wait_for_writes(source)
        with self._target() as target:
            return pieces_with_data((source, target), 0, self.size, CHUNK_BYTES)

    def hot_chunks(self) -> set[int]:
        """Those that are likely to change again. A program that rewrites a file usually rewrites its header too."""
        return {number for number in (0, *self.rewritten) if number * CHUNK_BYTES < self.size}

    def update(self, source: int, number: int, *, is_hurried: bool = False) -> bool:
        """Makes one chunk equal to the file's, and returns whether it differed. Waits for the disk unless
        `is_hurried`."""
        chunk = number * CHUNK_BYTES, min((number + 1) * CHUNK_BYTES, self.size)
        differs = False
        wait_for_writes(source)
        with self._target() as target:
            for piece in sorted(pieces_with_data((source, target), *chunk, PIECE_BYTES)):
                differs |= self._update_piece(source, target, piece * PIECE_BYTES, is_hurried=is_hurried)
        return differs

    def _update_piece(self, source: int, target: int, offset: int, *, is_hurried: bool) -> bool:
        length = min(PIECE_BYTES, self.size - offset)
        new = read_fully(source, length, offset)
        if len(new) < length:
            raise ChangedSinceListing
        old = read_fully(target, length, offset)
        if new == old:
            return False
        self.exact = None
        self.rewritten.add(offset // CHUNK_BYTES)
        for start, end in _differences(old, new):
            write_fully(target, memoryview(new)[start:end], offset + start)
            if not is_hurried:
                write_behind(target, offset + start, end - start)
        return True

    @contextmanager
    def _target(self) -> Iterator[int]:
        with as_node():
            target = os.open(self.location, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            yield target
        finally:
            os.close(target)


def _differences(old: bytes, new: bytes) -> Iterator[tuple[int, int]]:
    """The start and the end of each run of blocks that differ."""
    view = memoryview(new)

    def is_equal(offset: int) -> bool:
        return old.startswith(view[offset : offset + BLOCK_BYTES], offset)

    for are_equal, run in groupby(range(0, len(new), BLOCK_BYTES), is_equal):
        if not are_equal:
            offsets = list(run)
            yield offsets[0], min(offsets[-1] + BLOCK_BYTES, len(new))


# -- opening the job's files, and reading its links --------------------------------------------------------------------


class Sources:
    """Opens a job's files for one capture. A path that cannot be kept is noted in `files`.

    Call its methods on the job's behalf.
    """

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
