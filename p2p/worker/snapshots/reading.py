"""Opens a job's files for the node, so that only the job's own reads change their access times."""

from __future__ import annotations

import os

from p2p.system.portable import READ_NO_FOLLOW


def open_quietly(location: bytes) -> int:
    """A descriptor for reading. Raises OSError."""
    try:
        return os.open(location, READ_NO_FOLLOW | os.O_NOATIME)
    except PermissionError:  # only the file's owner may use the flag
        return os.open(location, READ_NO_FOLLOW)
