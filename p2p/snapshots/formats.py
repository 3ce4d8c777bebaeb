"""Reads what a file's format shows about it, as evidence for `doubts`. Blocks."""

from __future__ import annotations

import json
import os
from contextlib import suppress

from p2p.job_folder.folder_scan import open_quietly

ZIP_END_BYTES = 22 + 65_535  # the end record and the longest comment
MOST_HEADER_BYTES = 4 << 20
FEW_BYTES = 100  # as in a lock file, or a status of a few words


def stays_open(location: bytes) -> bool:
    """Whether it is a lock file or part of an SQLite database, which a program keeps open between saves."""
    database = location.rpartition(b"-")[0] if location.endswith((b"-wal", b"-shm", b"-journal")) else location
    with suppress(OSError), open_quietly(database) as handle:
        start = os.pread(handle, FEW_BYTES, 0)
        return start.startswith(b"SQLite format 3") or (location.endswith(b"lock") and len(start) < FEW_BYTES)
    return False


def is_whole(handle: int, size: int, suffix: bytes) -> bool | None:
    """Whether a file is complete, if its format shows that: ZIP (``torch.save``, ``.npz``, ``.keras``), safetensors,
    pickle or JSON. Otherwise None."""
    start = os.pread(handle, 9, 0)

    def end(length: int) -> bytes:
        return os.pread(handle, length, max(size - length, 0))

    if start.startswith(b"PK\x03\x04"):
        return b"PK\x05\x06" in end(ZIP_END_BYTES)
    if suffix in (b"pkl", b"pickle") and start.startswith(b"\x80"):
        return end(1) == b"."
    if suffix == b"json" and start.startswith((b"{", b"[")):
        return None if end(64).rstrip().endswith((b"}", b"]")) else False
    if suffix == b"safetensors" and start.endswith(b"{"):
        return _has_all_tensors(handle, size, int.from_bytes(start[:8], "little"))
    return None


def _has_all_tensors(handle: int, size: int, header_bytes: int) -> bool | None:
    if header_bytes > MOST_HEADER_BYTES:
        return None
    if size < 8 + header_bytes:
        return False
    try:
        tensors = json.loads(os.pread(handle, header_bytes, 8))
        ends = [int(tensor["data_offsets"][1]) for name, tensor in tensors.items() if name != "__metadata__"]
    except (ValueError, LookupError, TypeError, AttributeError, OverflowError, RecursionError):
        return None
    return size >= 8 + header_bytes + max(ends, default=0)
