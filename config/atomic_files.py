"""Replaces a small file, so that a reader sees either its old or its new content. Blocks, and raises OSError."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO


def write_atomically(path: Path, content: bytes, *, mode: int | None = None) -> None:
    """Does not flush the file, so a power failure may undo the change."""
    with _replacement(path, mode) as file:
        file.write(content)


def write_private(
    path: Path, content: bytes, *, syncs_name: bool = True, write: Callable[[int, bytes, int], None] | None = None
) -> None:
    """Replaces the file durably, with mode 0600. Without `syncs_name`, the caller flushes the folder. `write` takes
    the arguments of `os.pwrite`, and writes everything."""
    with _replacement(path, 0o600) as file:
        if write is None:
            file.write(content)
        else:
            write(file.fileno(), content, 0)
        file.flush()
        os.fsync(file.fileno())
    if syncs_name and sys.platform != "win32":  # a directory cannot be opened there
        sync(path.parent)


def sync(path: Path) -> None:
    """Makes the content of a file durable, or the names in a folder."""
    handle = os.open(path, os.O_RDONLY)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)


@contextmanager
def _replacement(path: Path, mode: int | None) -> Iterator[BinaryIO]:
    """The draft is a new file with a random name, so writers do not collide, and no planted link is followed."""
    draft = path.with_name(f".{path.name}.{os.urandom(4).hex()}")
    with open(draft, "xb", opener=lambda name, flags: os.open(name, flags, mode or 0o666)) as file:
        try:
            if mode is not None and hasattr(os, "fchmod"):  # Windows lacks it
                os.fchmod(file.fileno(), mode)  # whatever the umask
            yield file
            file.close()
            draft.replace(path)
        except BaseException:
            with suppress(OSError):
                file.close()  # Windows cannot delete an open file
            draft.unlink(missing_ok=True)
            raise
