"""Writes and verifies the files of trees that a node has at hand, before the store flushes and names them. Blocks."""

# ruff: noqa: PTH108 - a Path for each file takes longer than the work on it

from __future__ import annotations

import os
import secrets
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from p2p.transfer.content import CHUNK_BYTES, digest_of, hash_bytes, hash_file, object_id
from p2p.transfer.holes import LEAST_BYTES, copy_file, write_end
from p2p.transfer.incoming import BadPart, Missing
from p2p.transfer.tree import Tree

Content = bytes | memoryview | Path
_CREATE = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC


class NoContent(Missing, KeyError):
    """An object is neither in the store nor among the given contents."""


class TreeDrafts:
    """Temporary files in `folder`. With `link`, files are hard-linked instead of copied where that is possible."""

    def __init__(self, folder: Path, *, link: bool) -> None:
        self._prefix = f"{folder}/{secrets.token_hex(8)}."
        self._link = link
        self.objects: dict[str, str] = {}  # paths, by id
        self.lists: dict[str, Tree] = {}  # by path
        self.roots: set[str] = set()

    def add(self, tree: Tree, lacking: Mapping[str, int], contents: Mapping[str, Content]) -> None:
        """Writes a tree's list and the objects that the store is `lacking`, or nothing. Raises BadPart, NoContent and
        OSError."""
        objects = {id: self._prefix + id for id in lacking if id not in self.objects}
        list_path = f"{self._prefix}{len(self.lists)}"
        try:
            for id, path in objects.items():
                if id not in contents:
                    raise NoContent(f"this node lacks the content {id[:12]} of the files {tree.root[:12]}")
                self._write_object(path, id, lacking[id], contents[id])
            _write(list_path, tree.raw)
        except BaseException:
            _unlink([*objects.values(), list_path])
            raise
        self.objects.update(objects)
        self.lists[list_path] = tree
        self.roots.add(tree.root)

    def discard(self) -> None:
        _unlink([*self.objects.values(), *self.lists])

    def _write_object(self, path: str, id: str, size: int, content: Content) -> None:
        if isinstance(content, Path):
            if not (self._link and _link(content, path)):
                copy_file(content, path)
            if not _has_content(path, id, size):
                raise BadPart(f"{content} changed while it was being stored")
        elif len(content) == size and object_id(hash_bytes(content)) == id:
            _write(path, content)
        else:
            raise BadPart(f"the content {id[:12]} arrived damaged")


def _write(path: str, data: bytes | memoryview) -> None:
    handle = os.open(path, _CREATE, 0o600)
    try:
        if len(data) >= LEAST_BYTES:
            write_end(handle, data, 0)
            return
        while data:
            data = data[os.write(handle, data) :]
    finally:
        os.close(handle)


def _has_content(path: str, id: str, size: int) -> bool:
    handle = os.open(path, os.O_RDONLY)
    try:
        if size < CHUNK_BYTES:
            data = os.read(handle, size + 1)  # one extra byte detects growth
            if len(data) == size:
                return digest_of(data).hex() == id
        found, chunks = hash_file(handle)
        return found == size and object_id(chunks) == id
    finally:
        os.close(handle)


def _link(source: Path, target: str) -> bool:
    """Returns False on another file system, or at the link limit."""
    try:
        os.link(source, target)
    except FileNotFoundError:
        raise
    except OSError:
        return False
    return True


def _unlink(paths: Iterable[str]) -> None:
    for path in paths:
        with suppress(OSError):
            os.unlink(path)
