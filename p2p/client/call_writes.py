"""Remembers which local files this program has written for its calls (`returned_files`), to tell them from edits."""

from __future__ import annotations

import stat
import threading
from pathlib import Path
from typing import NamedTuple

LOCK = threading.Lock()  # held while the files of a call are compared and written


class Stamp(NamedTuple):
    """Identifies one version of a local file. `kind` is its mode, without the permissions other than its owner's x."""

    kind: int
    inode: int
    size: int
    mtime_ns: int


_made: dict[Path, Stamp | None] = {}


def stamp_of(path: Path) -> Stamp | None:
    try:
        status = path.lstat()
    except (FileNotFoundError, NotADirectoryError):
        return None
    kind = stat.S_IFMT(status.st_mode) | status.st_mode & stat.S_IXUSR
    return Stamp(kind, status.st_ino, status.st_size, status.st_mtime_ns)


def note(path: Path, stamp: Stamp | None = None) -> None:
    """Notes that a call changes the path. `stamp` is that of the result, if it has no edits in it."""
    _made[path] = stamp or _made.get(path)


def has_made(path: Path, stamp: Stamp) -> bool:
    return _made.get(path) == stamp


def has_changed(path: Path) -> bool:
    return path in _made
