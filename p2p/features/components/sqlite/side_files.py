"""Finds the committed pages that a write-ahead log (WAL) or a rollback journal holds in place of the main file.

As in SQLite, a side file with an invalid header counts as empty, and the first invalid record ends it.
"""

from __future__ import annotations

import errno
import struct
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass

from p2p.features.components.sqlite import wal_index
from p2p.transfer.content import read_fully

MOST_RECORDS = 1 << 20  # of one side file: 4 GB with the default page size
MOST_TORN_COMMITS = 8  # at the end of a WAL
PAGE_SIZES = frozenset(1 << power for power in range(9, 17))
JOURNAL_MAGIC = bytes.fromhex("d9d505f920a163d7")
_SECTOR_SIZES = frozenset(1 << power for power in range(5, 17))
_BYTE_ORDERS = {0x377F0682: "<", 0x377F0683: ">"}  # of a WAL's checksums, by its magic number
_WAL_HEADER = struct.Struct(">I4xI4x8s8s")  # magic, page size, salts, checksum
_FRAME_HEADER = struct.Struct(">II8s8x")  # page, the database's pages if this is a commit, salts
_JOURNAL_HEADER = struct.Struct(">8sIIIII")  # magic, records, nonce, original pages, sector size, page size
_CHECKSUM = struct.Struct(">II")


@dataclass(frozen=True)
class Overlay:
    handle: int
    header: bytes
    page_bytes: int
    database_pages: int
    offsets: dict[int, int]  # in the side file, by page number; the first page is 1

    def is_current(self) -> bool:
        """SQLite writes a header with new random numbers before it reuses a side file."""
        return read_fully(self.handle, len(self.header), 0) == self.header


def of_wal(handle: int | None, index: int | None) -> Overlay | None:
    """The newest committed version of each page in a WAL. None if the main file needs none of them."""
    if handle is None:
        return None
    header = _read_padded(handle, _WAL_HEADER.size, 0)
    magic, page_bytes, salts, checksum = _WAL_HEADER.unpack(header)
    if magic not in _BYTE_ORDERS or page_bytes not in PAGE_SIZES:
        return None
    if wal_index.checksum(header[: -_CHECKSUM.size], _BYTE_ORDERS[magic]) != _CHECKSUM.unpack(checksum):
        return None
    wal = _Wal(handle, page_bytes, salts, _BYTE_ORDERS[magic])
    frames = wal.committed_frames(wal_index.read_header(index))
    if not frames:
        return None
    # The page numbers are read after the commit was found, because until then a writer may overwrite the frames.
    offsets = {}
    for frame in range(frames):
        page, database_pages, _ = wal.frame_header(frame)
        offsets[page] = wal.offset(frame) + _FRAME_HEADER.size
    return Overlay(handle, header, page_bytes, database_pages, offsets)


@dataclass(frozen=True)
class _Wal:
    handle: int
    page_bytes: int
    salts: bytes
    byte_order: str

    def offset(self, frame: int) -> int:
        return _WAL_HEADER.size + frame * (_FRAME_HEADER.size + self.page_bytes)

    def frame_header(self, frame: int) -> tuple[int, int, bytes]:
        return _FRAME_HEADER.unpack(_read_padded(self.handle, _FRAME_HEADER.size, self.offset(frame)))

    def committed_frames(self, index: wal_index.WalIndexHeader | None) -> int:
        """Open connections go by the index. It excludes a commit whose writer died before publishing it."""
        if index is None:
            return self._recover()
        if index.salts != self.salts:  # the WAL is being reset, after a complete checkpoint
            return 0
        if index.committed_frames > MOST_RECORDS:
            raise _too_long()
        return index.committed_frames

    def _recover(self) -> int:
        for frame in reversed(deque(self._commits(), MOST_TORN_COMMITS)):
            if self._is_whole(frame):
                return frame + 1
        return 0

    def _commits(self) -> Iterator[int]:
        for frame in range(MOST_RECORDS + 1):
            page, database_pages, salts = self.frame_header(frame)
            if page and not any(salts):  # SQLite 3.40 commits such frames after it has rolled back a savepoint
                continue
            if not page or salts != self.salts:
                return
            if database_pages:
                yield frame
        raise _too_long()

    def _is_whole(self, frame: int) -> bool:
        seed_end = self.offset(frame - 1) + _FRAME_HEADER.size if frame else _WAL_HEADER.size
        seed = _CHECKSUM.unpack(_read_padded(self.handle, _CHECKSUM.size, seed_end - _CHECKSUM.size))
        length = _FRAME_HEADER.size + self.page_bytes
        data = read_fully(self.handle, length, self.offset(frame))
        if len(data) < length:
            return False
        covered = data[:8] + data[_FRAME_HEADER.size :]
        return wal_index.checksum(covered, self.byte_order, seed) == _CHECKSUM.unpack_from(data, 16)


def of_journal(handle: int | None) -> Overlay | None:
    """The pages as they were before an unfinished transaction. None if no transaction can have changed them."""
    if handle is None:
        return None
    header = _read_padded(handle, _JOURNAL_HEADER.size, 0)
    magic, _, _, database_pages, sector_bytes, page_bytes = _JOURNAL_HEADER.unpack(header)
    if magic != JOURNAL_MAGIC or page_bytes not in PAGE_SIZES or sector_bytes not in _SECTOR_SIZES:
        return None
    offsets = dict(_journal_records(handle, sector_bytes, page_bytes))
    return Overlay(handle, header, page_bytes, database_pages, offsets)


def _journal_records(handle: int, sector_bytes: int, page_bytes: int) -> Iterator[tuple[int, int]]:
    """Each page's number and offset. A transaction starts a segment with a new header whenever it spills its cache."""
    record_bytes = 4 + page_bytes + 4
    offset = 0
    records_left = 0
    nonce = 0
    for _ in range(MOST_RECORDS):
        if not records_left:
            offset += -offset % sector_bytes
            magic, records_left, nonce = _JOURNAL_HEADER.unpack(_read_padded(handle, _JOURNAL_HEADER.size, offset))[:3]
            if magic != JOURNAL_MAGIC:
                return
            offset += sector_bytes
            continue
        record = read_fully(handle, record_bytes, offset)
        page = int.from_bytes(record[:4])
        checksum = (nonce + sum(record[4 + page_bytes - 200 : 4 : -200])) & 0xFFFF_FFFF
        if len(record) < record_bytes or not page or checksum != int.from_bytes(record[-4:]):
            return
        yield page, offset + 4
        offset += record_bytes
        records_left -= 1
    raise _too_long()


def _read_padded(handle: int, length: int, offset: int) -> bytes:
    return read_fully(handle, length, offset).ljust(length, b"\0")


def _too_long() -> OSError:
    return OSError(errno.EFBIG, f"The database's WAL or journal has more than {MOST_RECORDS} pages")
