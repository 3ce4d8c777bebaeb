"""Keeps the node's files from other accounts without a change to the umask, which jobs inherit. Blocks."""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from pathlib import Path

OF_OTHERS = 0o077
_ONLY_FILES = os.O_NOFOLLOW | os.O_NONBLOCK  # opening a named pipe would wait


def open_private(path: str | Path, flags: int) -> int:
    """An opener for `open`. The file is private afterwards, even if it already existed. Raises OSError."""
    descriptor = os.open(path, flags, 0o600)
    make_private(descriptor)
    return descriptor


def make_private(file: int | Path) -> None:
    """Removes the permissions of the group and of others from a regular file, where the file system allows it. A
    symbolic link is left alone, because any account that can write to the folder could have made it."""
    with suppress(OSError):
        if isinstance(file, Path):
            with open(file, "rb", opener=lambda path, flags: os.open(path, flags | _ONLY_FILES)) as opened:
                make_private(opened.fileno())
        elif stat.S_ISREG(mode := os.fstat(file).st_mode) and mode & OF_OTHERS:
            os.fchmod(file, stat.S_IMODE(mode) & ~OF_OTHERS)
