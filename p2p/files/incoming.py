"""A tree that is on its way to this node: which of its parts are still missing, and where the others wait.

What has come stays over a restart: each chunk that is there is checked again by its digest. Several callers may bring
parts of one tree at the same time. Nothing here is used before the store has taken all of it.
"""

from __future__ import annotations

import os
import secrets
import shutil
import threading
import time
from collections.abc import Collection, Iterable, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Protocol

from p2p.files.content import digest_of, hash_file, object_id, read_fully
from p2p.files.durable import write_behind
from p2p.files.parts import Parts
from p2p.files.tree import Tree
from p2p.portable import BINARY, pwrite


class BadPart(ValueError):
    """Bytes that are not those of the part they came for."""


class Missing(Exception):
    """This node does not have the tree, or not all of it any more."""


class Objects(Protocol):
    """What an arrival asks of its store. `losses` counts how often objects were found damaged and deleted."""

    losses: int

    def has_object(self, id: str, size: int) -> bool: ...

    def complete(self, arrivals: Mapping[Incoming, Collection[str]], losses: int) -> bool: ...


class Incoming:
    """See the module's docstring. `missing`, `missing_bytes` and `touched_at` never wait for the disk."""

    def __init__(self, store: Objects, tree: Tree, folder: Path) -> None:
        self.tree, self.parts, self.folder = tree, Parts(tree), folder
        self.sizes = self.parts.sizes()  # of the objects
        self.missing_bytes = 0
        self.touched_at = time.time()  # when something came last
        self.written_at = 0.0  # the same, of bytes
        self._store = store
        self._lock = threading.Lock()  # of what is missing; never held while the disk is waited for
        self._whole = threading.Lock()  # one at a time prepares or finishes
        self._missing: dict[int, None] | None = None  # parts, in order
        self._finished = False

    @property
    def is_busy(self) -> bool:
        return self._whole.locked()

    def prepare(self) -> None:
        """Finds out what is here already: whole objects of other trees, and what had come before a restart."""
        with self._whole:
            self.touched_at = time.time()
            if self._missing is not None:
                return
            self.folder.mkdir(mode=0o700, exist_ok=True)
            draft = self.folder / "list"
            draft.write_bytes(self.tree.raw)
            draft.replace(self.folder / "tree")
            gone = [id for id, size in self.sizes.items() if not self._store.has_object(id, size)]
            begun = {entry.name for entry in os.scandir(self.folder)}
            come = {number for id in gone if id in begun for number in self._come(id)}
            self._set_missing(number for number in self.parts.of_objects(gone) if number not in come)
            self.touched_at = time.time()

    def _come(self, id: str) -> list[int]:
        """The parts of a file that came before a restart."""
        path, numbers = self.folder / id, list(self.parts.of_objects([id]))
        with path.open("rb") as file:
            status = os.fstat(file.fileno())
            come = [number for number in numbers if self._is_there(number, file.fileno())]
        if status.st_size > self.sizes[id] or (status.st_nlink > 1 and len(come) < len(numbers)):
            path.unlink()  # it is somebody else's file too, and has changed: nothing may be written into it
            return []
        return come

    def _is_there(self, number: int, handle: int) -> bool:
        part = self.parts[number]
        return digest_of(read_fully(handle, part.length, part.offset)) == part.digest

    def _set_missing(self, numbers: Iterable[int]) -> None:
        missing = dict.fromkeys(numbers)
        size = sum(self.parts[number].length for number in missing)
        with self._lock:
            self._missing, self.missing_bytes = missing, size

    def _has_come(self, numbers: Iterable[int]) -> None:
        with self._lock:
            assert self._missing is not None, "prepare comes first"
            for number in numbers:
                if number in self._missing:
                    del self._missing[number]
                    self.missing_bytes -= self.parts[number].length

    def _is_missing(self, number: int) -> bool:
        with self._lock:
            return self._missing is not None and number in self._missing

    def missing(self) -> list[int]:
        """The parts that have not come, in order."""
        with self._lock:
            assert self._missing is not None, "prepare comes first"
            return list(self._missing)

    def missing_objects(self) -> list[str]:
        return list(dict.fromkeys(self.parts[number].object for number in self.missing()))

    def write(self, number: int, data: bytes | bytearray | memoryview) -> None:
        """Takes one part, from wherever it came. Raises BadPart if these are not its bytes."""
        part, self.touched_at = self.parts[number], time.time()
        if len(data) != part.length or digest_of(data) != part.digest:
            raise BadPart(f"part {number} of {self.tree.root[:12]} came damaged")
        if not self._is_missing(number):
            return  # somebody else has brought it
        self.written_at = self.touched_at
        try:
            handle = os.open(self.folder / part.object, os.O_WRONLY | os.O_CREAT | BINARY, 0o600)
            try:
                written = 0
                while written < len(data):
                    written += pwrite(handle, memoryview(data)[written:], part.offset + written)
                write_behind(handle, part.offset, part.length)
            finally:
                os.close(handle)
        except OSError:
            if self._is_missing(number):
                raise
            return  # somebody else has brought it meanwhile, and the tree is complete
        self._has_come([number])

    def path_of(self, id: str) -> Path:
        """Where a file that has come lies for now."""
        return self.folder / id

    def take(self, id: str, source: Path, *, link: bool) -> None:
        """Takes a whole file of this machine. Raises BadPart if it is not the one that was hashed."""
        self.touched_at = time.time()
        draft = self.folder / f"{id}.{secrets.token_hex(4)}"  # others may take the same file now
        try:
            if not (link and _link(source, draft)):
                shutil.copyfile(source, draft)
            with draft.open("rb") as file:
                size, chunks = hash_file(file.fileno())
            if size != self.sizes[id] or object_id(chunks) != id:
                raise BadPart(f"{source} has changed while it was taken")
            with self._whole:
                if self._lacks(id):
                    (self.folder / id).unlink(missing_ok=True)  # a rename onto the same file would leave both names
                    draft.replace(self.folder / id)
                    self._has_come(self.parts.of_objects([id]))
        except OSError:
            if self._lacks(id):
                raise
            # Somebody else has brought it meanwhile, and the tree may be complete.
        finally:
            draft.unlink(missing_ok=True)

    def _lacks(self, id: str) -> bool:
        return any(map(self._is_missing, self.parts.of_objects([id])))

    def finish(self) -> None:
        """Makes the tree one of the store, once nothing is missing. Safe to repeat. Raises Missing if an object that
        was here has been found damaged meanwhile, and deleted: `missing` has its parts."""
        with self._whole:
            while not self._finished:
                losses = self._store.losses
                self._finished = self._store.complete({self: self._waiting_objects()}, losses)

    def _waiting_objects(self) -> list[str]:
        """The objects in this arrival's folder. Raises Missing unless the store has all the others."""
        if missing := self.missing():
            raise Missing(f"{len(missing)} parts of {self.tree.root[:12]} have not come")
        self.touched_at = time.time()
        here = {entry.name for entry in os.scandir(self.folder)}
        if gone := [id for id, size in self.sizes.items() if id not in here and not self._store.has_object(id, size)]:
            self._set_missing(self.parts.of_objects(gone))
            raise Missing(f"{len(gone)} files of {self.tree.root[:12]} were damaged on this disk")
        return [id for id in self.sizes if id in here]


def finish_together(store: Objects, arrivals: Iterable[Incoming]) -> None:
    """Finishes the complete arrivals, with as many flushes as one of them needs. `Store.has` tells which succeeded."""
    with ExitStack() as locks:
        losses, ready = store.losses, {}
        for arrival in sorted(set(arrivals), key=lambda one: one.tree.root):  # one order of locks, so no deadlock
            locks.enter_context(arrival._whole)
            if not arrival._finished:
                with suppress(Missing):
                    ready[arrival] = arrival._waiting_objects()
        if ready and store.complete(ready, losses):
            for arrival in ready:
                arrival._finished = True


def _link(source: Path, target: Path) -> bool:
    """False: on another file system, or linked too often."""
    try:
        target.hardlink_to(source)
    except FileNotFoundError:
        raise
    except OSError:
        return False
    return True
