"""The header of the wal-index (the -shm file), through which connections in WAL mode learn of a commit."""

from __future__ import annotations

import fcntl
import struct
from typing import NamedTuple

from p2p.features.components.sqlite import files
from p2p.transfer.content import read_fully

VERSION = 3007000
_FIELDS = struct.Struct("=III4sII8s8s")
_CHECKSUM = struct.Struct("=II")


class WalIndexHeader(NamedTuple):
    version: int
    padding: int
    change_counter: int
    flags_and_page_size: bytes
    committed_frames: int
    database_pages: int  # with 0, connections use the size of the main file
    frame_checksum: bytes
    salts: bytes

    def packed(self) -> bytes:
        fields = _FIELDS.pack(*self)
        return fields + _CHECKSUM.pack(*checksum(fields, "="))


def is_in_use(handle: int) -> bool:
    """An unused wal-index may be out of date. The next connection rebuilds it."""
    return files.held_lock(handle, files.WAL_CONNECTIONS) == fcntl.F_RDLCK


def read_header(handle: int | None) -> WalIndexHeader | None:
    """The first copy of the header, which a commit writes last. None unless it is valid and in use."""
    if handle is None or not is_in_use(handle):
        return None
    data = read_fully(handle, _FIELDS.size + _CHECKSUM.size, 0)
    if len(data) < _FIELDS.size:
        return None
    header = WalIndexHeader(*_FIELDS.unpack_from(data))
    if header.version != VERSION or header.packed() != data:
        return None
    return header


def announce_change(handle: int, header: WalIndexHeader) -> None:
    """Makes every connection drop its cache. The caller holds all locks, and the WAL has no committed frames."""
    changed = header._replace(change_counter=(header.change_counter + 1) & 0xFFFF_FFFF, database_pages=0)
    files.write_fully(handle, changed.packed() * 2, 0)


def checksum(data: bytes, byte_order: str, seed: tuple[int, int] = (0, 0)) -> tuple[int, int]:
    """The checksum that both the WAL and its index use."""
    first, second = seed
    for even, odd in struct.iter_unpack(byte_order + "II", data):
        first = (first + even + second) & 0xFFFF_FFFF
        second = (second + odd + first) & 0xFFFF_FFFF
    return first, second
