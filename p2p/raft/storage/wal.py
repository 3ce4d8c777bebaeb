"""Distinguishes a torn write from corruption in SQLite's write-ahead log.

SQLite silently ignores everything from the first bad frame on, which would lose acknowledged entries after a bit flip.
The journal syncs each transaction before writing the next, so a torn write is followed by at most the rest of its own
transaction. Frames left from earlier uses of the file have other salts.

File format: https://sqlite.org/fileformat2.html#the_write_ahead_log
"""

from __future__ import annotations

import struct
from pathlib import Path

HEADER_BYTES = 32
FRAME_HEADER_BYTES = 24
SALTS_AT = 8  # in the header of a frame
SECTOR_BYTES = 512  # the least that a disk writes whole
_MAGIC = 0x377F0682  # the lowest bit gives the byte order of the checksums


def damaged(path: Path, accepted_frames: int) -> str | None:
    """Why the log at `path` has lost a synced transaction; None if it has not. SQLite accepts `accepted_frames`."""
    if not path.exists() or path.stat().st_size <= HEADER_BYTES:
        return None  # the header is synced before the first frame is written, so a short file never had frames
    with path.open("rb") as file:
        header = file.read(HEADER_BYTES)
        if not _header_is_good(header):
            return "the header of its write-ahead log does not match its checksum"
        page_bytes, salts = struct.unpack(">I", header[8:12])[0], struct.unpack(">II", header[16:24])
        seen: set[int] = set()
        committed = False
        at = HEADER_BYTES + accepted_frames * (FRAME_HEADER_BYTES + page_bytes)
        while True:
            file.seek(at)
            frame = file.read(FRAME_HEADER_BYTES)
            if len(frame) < FRAME_HEADER_BYTES:
                return None
            page, size_after_commit, *theirs = struct.unpack(">IIII", frame[:16])
            if theirs[0] == salts[0] or theirs[1] == salts[1]:
                # Where a sector ends before the salts, a power cut may have left the rest as an old frame had it.
                whole = (at + SALTS_AT) % SECTOR_BYTES != 0
                if committed or (whole and page in seen):  # a transaction writes a page once
                    return "its write-ahead log is damaged before its last transaction"
                if whole:
                    seen.add(page)
                    committed = size_after_commit != 0
            at += FRAME_HEADER_BYTES + page_bytes


def _header_is_good(header: bytes) -> bool:
    magic = struct.unpack(">I", header[:4])[0]
    if magic & ~1 != _MAGIC:
        return False
    words = struct.unpack(f"{'>' if magic & 1 else '<'}6I", header[:24])
    first = second = 0
    for n in range(0, 6, 2):
        first = (first + words[n] + second) & 0xFFFFFFFF
        second = (second + words[n + 1] + first) & 0xFFFFFFFF
    return bool((first, second) == struct.unpack(">II", header[24:32]))
