"""Reads a file without changing its access time."""

from __future__ import annotations

import os

from p2p.system.portable import READ_NO_FOLLOW


def open_unnoticed(location: bytes) -> int:
    """A descriptor for reading that leaves the access time to the reads of others. It follows no link. Linux only."""
    try:
        return os.open(location, READ_NO_FOLLOW | os.O_NOATIME)
    except PermissionError:  # only the file's owner may use the flag
        return os.open(location, READ_NO_FOLLOW)
