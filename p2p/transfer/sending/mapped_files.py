"""Finds the files whose content can change while their times stay the same. Finds none outside Linux.

A write through a memory map updates the times only if its page has been written to the disk since the previous write.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path

from p2p.system.portable import READ_NO_FOLLOW

_SHARED_AND_WRITABLE = re.compile(rb" rw.s \S+ \S+ (\d+) ")


def mapped_inodes() -> set[int]:
    """Of the files that a visible process has mapped for writing. The device is ignored, because overlays and btrfs
    report another one here than in a file's status."""
    inodes: set[int] = set()
    with suppress(OSError):
        for process in Path("/proc").iterdir():
            if process.name.isdigit():
                with suppress(OSError):
                    inodes.update(map(int, _SHARED_AND_WRITABLE.findall((process / "maps").read_bytes())))
    return inodes


def flush(path: Path) -> None:
    """Makes the next write to a mapped file update its times, unless its file system is in memory."""
    with suppress(OSError):
        handle = os.open(path, READ_NO_FOLLOW)
        try:
            os.fsync(handle)
        finally:
            os.close(handle)
