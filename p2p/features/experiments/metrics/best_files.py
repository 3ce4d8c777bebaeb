"""Notices that a resumed program has replaced its best model.

Some programs, such as Keras, forget their best value when they resume, and overwrite that file with a worse model.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from contextlib import suppress

from p2p.transfer.content import hash_file
from p2p.worker.folder_scan import open_quietly
from p2p.worker.snapshots import names
from p2p.worker.snapshots.places import Places, user_path
from p2p.worker.snapshots.restore import Contents

MOST_FILES = 20
_BEST = re.compile(rb"(?<![a-z])best", re.IGNORECASE)
Versions = Mapping[bytes, tuple[int, int, bytes]]  # by the path in a listing: modification time, size and content


def restored(contents: Contents) -> Versions:
    """The largest files that are named like a best model."""
    files = [one for path, one in contents.entries.items() if one.is_file and _BEST.search(path)]
    files = sorted((one for one in files if not names.is_log(one.path)), key=lambda one: -one.size)[:MOST_FILES]
    return {one.path: (contents.times.get(one.path, 0), one.size, one.content) for one in files}


def replaced(places: Places, versions: Versions) -> str:
    """The quoted path of one that has other content now, or "". Call it between saves. Blocks."""
    for path, (mtime_ns, size, content) in versions.items():
        with suppress(OSError):
            if places.of(path) is None or (status := os.lstat(location := places.locate(path))).st_mtime_ns == mtime_ns:
                continue
            if status.st_size != size or _content(location) != content:
                return user_path(path)
    return ""


def _content(location: bytes) -> bytes:
    with open_quietly(location) as handle:
        return hash_file(handle)[1]
