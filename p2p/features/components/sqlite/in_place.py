"""Patches a follower's copy of a database while the follower has connections to it.

Invariant: the copy changes only while no connection is in a transaction, and after a complete patch no connection uses
what it had cached. A patch is not atomic. If it is interrupted, the copy is inconsistent until it is repeated.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import chain

from p2p.features.components.sqlite import files, side_files, wal_index
from p2p.features.components.sqlite.committed import HEADER_BYTES, Busy, is_database, is_in_wal_mode
from p2p.transfer.content import read_fully

# Fields of the database header.
_PAGE_SIZE = slice(16, 18)
_JOURNAL_MODE = slice(18, 20)
_CHANGE_COUNTER = slice(24, 28)
_PAGE_COUNT = slice(28, 32)
_SCHEMA_COOKIE = slice(40, 44)
_ENCODING = slice(56, 60)
_VALID_FOR = slice(92, 96)

_IN_TRANSACTION = "a connection to the database is in a transaction"


@contextmanager
def locked(location: bytes) -> Iterator[LockedCopy]:
    """Keeps every connection from starting a transaction. Raises Busy if a connection is already in one."""
    with ExitStack() as stack:
        handle = files.open_regular(stack, location, writable=True)
        if not files.try_lock(stack, handle, fcntl.F_WRLCK, files.PENDING_AND_RESERVED):
            raise Busy(_IN_TRANSACTION)
        index = None
        if not files.try_lock(stack, handle, fcntl.F_WRLCK, files.SHARED):
            index = _lock_wal_index(stack, location, handle)
        yield LockedCopy(handle, index, _has_own_commits(stack, location, index))


def reserve(stack: ExitStack, location: bytes) -> None:
    """Keeps connections from creating a rollback journal until `stack` closes. Raises Busy if one has done so."""
    handle = files.open_regular(stack, location, writable=True)
    if not files.try_lock(stack, handle, fcntl.F_WRLCK, files.RESERVED):
        raise Busy(_IN_TRANSACTION)


class LockedCopy:
    def __init__(self, handle: int, index: int | None, has_own_commits: bool) -> None:
        self._handle = handle
        self._index = index
        self.has_own_commits: bool = has_own_commits  # the WAL has committed frames, or there is a hot journal

    def patch(self, size: int, ranges: Iterable[tuple[int, bytes]]) -> None:
        """Writes (offset, data) ranges, and sets the size. Raises Busy, before any change, if that is not possible.

        One range must contain the whole header. Those before it are kept in memory, so it should come first."""
        if self.has_own_commits:
            raise Busy("the copy of the database has changes of its own")
        remaining = iter(ranges)
        leading = _take_through_header(remaining)
        _, start = leading[-1]
        header = _merged_header(read_fully(self._handle, HEADER_BYTES, 0), start[:HEADER_BYTES])
        for offset, data in chain(leading, remaining):
            skipped = max(HEADER_BYTES - offset, 0)
            files.write_fully(self._handle, data[skipped:], offset + skipped)
        os.ftruncate(self._handle, size)
        files.write_fully(self._handle, header, 0)
        if self._index is not None and (index_header := wal_index.read_header(self._index)):
            wal_index.announce_change(self._index, index_header)


def _lock_wal_index(stack: ExitStack, location: bytes, handle: int) -> int:
    """In WAL mode even an idle connection has a shared lock on the main file. Transactions lock the wal-index."""
    if not files.try_lock(stack, handle, fcntl.F_RDLCK, files.SHARED):
        raise Busy(_IN_TRANSACTION)
    if not is_in_wal_mode(read_fully(handle, HEADER_BYTES, 0)):
        raise Busy(_IN_TRANSACTION)
    index = files.open_if_present(stack, location + b"-shm", writable=True)
    if index is None or not files.try_lock(stack, index, fcntl.F_WRLCK, files.WAL_TRANSACTIONS):
        raise Busy(_IN_TRANSACTION)
    if wal_index.is_in_use(index) and wal_index.read_header(index) is None:
        raise Busy("a connection is opening the database")
    return index


def _has_own_commits(stack: ExitStack, location: bytes, index: int | None) -> bool:
    index_header = wal_index.read_header(index)
    if index_header is not None and index_header.committed_frames:
        return True
    if side_files.of_journal(files.open_if_present(stack, location + b"-journal")):
        return True
    # A recovery would also apply the frames that the index does not list.
    return side_files.of_wal(files.open_if_present(stack, location + b"-wal"), None) is not None


def _take_through_header(ranges: Iterator[tuple[int, bytes]]) -> list[tuple[int, bytes]]:
    taken = []
    for offset, data in ranges:
        taken.append((offset, data))
        if offset == 0 and len(data) >= HEADER_BYTES and is_database(data):
            return taken
    raise Busy("the new content is not a database")


def _merged_header(own: bytes, new: bytes) -> bytes:
    """The new header with the copy's journal mode, and with counters that no connection has seen.

    The source's counters do not serve: they stand still in WAL mode, and repeat after a restart from a snapshot."""
    if not any(own):  # the follower has created an empty database by connecting
        return new
    if len(own) < HEADER_BYTES or not is_database(own):
        raise Busy("the copy is not a database")
    if own[_PAGE_SIZE] != new[_PAGE_SIZE]:
        raise Busy("the copy of the database has another page size")
    if any(own[_ENCODING]) and any(new[_ENCODING]) and own[_ENCODING] != new[_ENCODING]:
        raise Busy("the copy of the database has another text encoding")
    header = bytearray(new)
    header[_JOURNAL_MODE] = own[_JOURNAL_MODE]
    header[_SCHEMA_COOKIE] = _incremented(own[_SCHEMA_COOKIE])
    header[_CHANGE_COUNTER] = _incremented(own[_CHANGE_COUNTER])
    header[_VALID_FOR] = header[_CHANGE_COUNTER]
    if new[_VALID_FOR] != new[_CHANGE_COUNTER]:  # the count is out of date, and 0 stands for the size of the file
        header[_PAGE_COUNT] = bytes(4)
    return bytes(header)


def _incremented(counter: bytes) -> bytes:
    return ((int.from_bytes(counter) + 1) & 0xFFFF_FFFF).to_bytes(4)
