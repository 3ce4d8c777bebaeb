"""Replaces small files atomically, and flushes files to the disk. Everything here blocks, and raises OSError."""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from p2p.system.portable import READ_NO_FOLLOW


def write_atomically(path: Path, content: bytes, *, mode: int | None = None) -> None:
    """Replaces the file without flushing it, so a power failure may undo that. For one writer at a time."""
    draft = path.with_name(f"{path.name}.new")
    draft.write_bytes(content)
    if mode is not None:
        draft.chmod(mode)
    draft.replace(path)


def write_private(
    path: Path, content: bytes, *, syncs_name: bool = True, write: Callable[[int, bytes, int], None] | None = None
) -> None:
    """Replaces the file atomically and durably, with mode 0600. Without `syncs_name`, the caller flushes the folder.
    `write` takes the arguments of `os.pwrite`, and writes everything."""
    handle, draft = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
    try:
        with os.fdopen(handle, "wb") as file:
            if write is None:
                file.write(content)
            else:
                write(handle, content, 0)
            file.flush()
            os.fsync(handle)
        Path(draft).replace(path)
    finally:
        Path(draft).unlink(missing_ok=True)
    if syncs_name and sys.platform != "win32":  # a directory cannot be opened there
        sync(path.parent)


def open_unnoticed(location: bytes) -> int:
    """A descriptor for reading that leaves the access time to the reads of others. It follows no link. Linux only."""
    try:
        return os.open(location, READ_NO_FOLLOW | os.O_NOATIME)
    except PermissionError:  # only the file's owner may use the flag
        return os.open(location, READ_NO_FOLLOW)


def sync(path: Path) -> None:
    """Makes the content of a file durable, or the names in a folder."""
    handle = os.open(path, os.O_RDONLY)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)
