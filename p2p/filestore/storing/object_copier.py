"""Copies objects out of the store, as reflinks where the file system has them. Blocks; thread-safe.

Objects are opened with the node's rights, and targets with those of the job for which the thread works (`behalf`).
"""

from __future__ import annotations

import errno
import os
import secrets
from collections.abc import Callable, Collection
from pathlib import Path

from p2p.filestore.storing.objects import ObjectFiles
from p2p.runner.confinement.behalf import by_node
from p2p.transfer.content import (
    CHUNK_BYTES,
    chunk_length,
    digest_of,
    digests_to_copy,
    hash_bytes,
    hash_file,
    read_fully,
    read_sparse,
)
from p2p.transfer.durable import write_behind
from p2p.transfer.holes import LEAST_BYTES, write_end, write_fully, write_sparse
from p2p.transfer.incoming import Missing
from p2p.transfer.packs import PackLocation
from p2p.transfer.tree import Entry

_FICLONE = 0x40049409  # ioctl: share the blocks of another file, on btrfs, XFS and others


class ObjectCopier:
    """`lose` is called with the objects that are found to be gone or damaged."""

    def __init__(self, content: ObjectFiles, lose: Callable[[Collection[str]], None]) -> None:
        self._content = content
        self._lose = lose
        self._clones = True  # whether this file system can share blocks, as far as is known

    def _open_object(self, id: str) -> tuple[int, PackLocation | None]:
        try:
            return self._content.open(id)
        except FileNotFoundError:
            self._lose([id])
            raise Missing(f"the content {id[:12]} is gone") from None

    def write(self, entry: Entry, target: Path) -> None:
        """Writes a verified file to the new path `target`. Raises Missing and OSError."""
        source, place = by_node(self._open_object, entry.object) if entry.size else (-1, None)
        try:
            into = os.open(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
            try:
                is_cloned = bool(entry.size) and place is None and self._clone(source, into)
                if not (
                    _is_intact(source, entry) if is_cloned else _copy(source, place.offset if place else 0, into, entry)
                ):
                    raise self._damaged(entry)
                os.fchmod(into, entry.mode & 0o777)
            finally:
                os.close(into)
        finally:
            if source >= 0:
                os.close(source)

    def read(self, entry: Entry) -> bytes:
        """A file's verified content. Raises Missing and OSError."""
        if not entry.size:
            return b""
        source, place = by_node(self._open_object, entry.object)
        try:
            data = read_fully(source, entry.size, place.offset if place else 0)
        finally:
            os.close(source)
        if len(data) != entry.size or hash_bytes(data) != entry.content:
            raise self._damaged(entry)
        return data

    def _damaged(self, entry: Entry) -> Missing:
        by_node(self._lose, [entry.object])
        return Missing(f"the content {entry.object[:12]} is damaged on this disk")

    def clone(self, entry: Entry, target: Path) -> bool:
        """Creates `target` as a reflink of a file's content, without reading or verifying it. Returns False, and
        creates nothing, if that is not possible."""
        return not self._content.is_packed(entry.object) and self._clone_file_of(entry, target)

    def can_clone(self, entry: Entry, folder: Path) -> bool:
        """Whether files in `folder` can share blocks with the store. The test uses the content of `entry`."""
        test = folder / secrets.token_hex(8)
        try:
            return self._clone_file_of(entry, test)
        finally:
            test.unlink(missing_ok=True)

    def _clone_file_of(self, entry: Entry, target: Path) -> bool:
        if not self._clones or by_node(self._content.size, entry.object) != entry.size:
            return False
        source = os.fdopen(by_node(self._content.open, entry.object)[0], "rb")
        with source, target.open("xb") as into:
            if self._clone(source.fileno(), into.fileno()):
                os.fchmod(into.fileno(), entry.mode & 0o777)
                return True
        target.unlink()
        return False

    def _clone(self, source: int, into: int) -> bool:
        """Makes a reflink if the file system supports it."""
        if not self._clones:
            return False
        import fcntl

        try:
            fcntl.ioctl(into, _FICLONE, source)
        except OSError as error:
            if error.errno != errno.EXDEV:
                self._clones = False
            return False
        return True


def _is_intact(source: int, entry: Entry) -> bool:
    return hash_file(source) == (entry.size, entry.content)


def _copy(source: int, start: int, into: int, entry: Entry) -> bool:
    """Verifies and copies the object at `start`. Zeros in a large one become holes. Returns whether it is intact."""
    for number, digest in digests_to_copy(entry.content):
        offset, length = number * CHUNK_BYTES, chunk_length(entry.size, number)
        data = read_sparse(source, length, start + offset)
        if digest_of(data) != digest:
            return False
        if entry.size < LEAST_BYTES:
            write_fully(into, data, offset)
        else:
            (write_end if offset + length == entry.size else write_sparse)(into, data, offset)
            write_behind(into, offset, length)
    return True
