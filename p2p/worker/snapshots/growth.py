"""Recognises files that only grow, such as logs. A snapshot takes them up to their current length."""

from __future__ import annotations

import os
from dataclasses import dataclass

from p2p.worker.folder_scan import Stamp, open_quietly
from p2p.worker.snapshots import names
from p2p.worker.snapshots.names import is_weights

TAIL_BYTES = 64
APPENDS = 3  # of whole lines, after which a file of any name is a log


@dataclass(slots=True)
class _File:
    tail: bytes  # its last bytes, which stay in place while it grows
    appends: int


class Growth:
    """The files of one attempt that have changed while it was watched."""

    def __init__(self) -> None:
        self._files: dict[bytes, _File] = {}

    def is_log(self, path: bytes) -> bool:
        known = self._files.get(path)
        return names.is_log(path) if known is None else known.appends >= APPENDS and not is_weights(path)

    def tail(self, path: bytes) -> bytes:
        known = self._files.get(path)
        return known.tail if known is not None else b""

    def note_appending(self, path: bytes) -> None:
        """A process has the file open for appending."""
        self._files.setdefault(path, _File(b"", 0)).appends = APPENDS

    def forget(self, path: bytes) -> None:
        self._files.pop(path, None)

    def note(self, path: bytes, location: bytes, before: Stamp | None, now: Stamp) -> bool:
        """Notes that a file has changed. Returns whether it is new or has only grown."""
        known = self._files.setdefault(path, _File(b"", APPENDS if names.is_log(path) else 0))
        old_end = before.size if before is not None else 0
        try:
            with open_quietly(location) as handle:
                is_kept = ends_with(handle, old_end, known.tail)
                known.tail = os.pread(handle, min(now.size, TAIL_BYTES), max(now.size - TAIL_BYTES, 0))
        except OSError:
            is_kept, known.tail = False, b""
        if before is None:
            return True
        if not is_kept or before.inode != now.inode or now.size <= old_end:
            known.appends = APPENDS - 1 if names.is_log(path) else 0
            return False
        known.appends += names.is_log(path) or (known.tail.endswith(b"\n") and b"\0" not in known.tail)
        return True


def ends_with(handle: int, size: int, tail: bytes) -> bool:
    """Whether the first `size` bytes of an open file end with `tail`."""
    return not tail or os.pread(handle, len(tail), max(size - len(tail), 0)) == tail
