"""``node.lock``, a flock that restricts a data directory to one process. The pid in the file is informational."""

from __future__ import annotations

import contextlib
import os
from io import FileIO
from pathlib import Path

from p2p.system import locks

NAME = "node.lock"


def take(folder: Path) -> FileIO | None:
    """Returns the locked file, or None if another process holds the lock. Raises `locks.CannotLock`."""
    if (file := locks.take(folder / NAME)) is None:
        return None
    with contextlib.suppress(OSError):  # the disk is full: the lock holds without the pid
        file.truncate(0)
        file.write(str(os.getpid()).encode())
    return file


def give_back(file: FileIO) -> None:
    """Releases the lock and clears the pid, so that a leftover pid indicates a killed process."""
    file.truncate(0)
    file.close()


def holder(folder: Path) -> str:
    """The pid that last took the lock; empty if there is none or it is this process."""
    try:
        pid = (folder / NAME).read_text(encoding="ascii").strip()
    except OSError:
        return ""
    return pid if pid != str(os.getpid()) else ""
