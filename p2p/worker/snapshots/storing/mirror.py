"""Copies a job's changed files, and checks that each copy shows its file at the instant of a capture. Blocks.

A file that is at rest is copied after the instant, and its stamp must not change until the copy is complete.

A *busy* file is expected to change. It is copied before the instant, until two readings are equal, and is read once
more after it. A chunk that differs then is accepted only while the file provably holds still, which usually takes a
pause. Whether a file is busy is a guess. A wrong one makes a try fail, and never makes a copy wrong.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterable, Iterator, Set
from contextlib import contextmanager
from functools import partial
from itertools import count, filterfalse

from p2p.system.job_user import as_node
from p2p.transfer.durable import delete
from p2p.worker.folders.folder_scan import Stamp
from p2p.worker.snapshots.places import Listing
from p2p.worker.snapshots.storing.file_copy import FileCopy
from p2p.worker.snapshots.storing.files import ChangedSinceListing, StagingFolder
from p2p.worker.snapshots.storing.sources import DAMAGE, Sources

CATCH_UP_ROUNDS = 20  # to find the same stamps twice in a row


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
