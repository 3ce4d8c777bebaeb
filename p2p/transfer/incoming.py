"""An arriving tree: its missing parts, and the folder that holds the received ones.

Received chunks survive a restart and are verified again. Several callers may write parts concurrently. Each object is
written to a file that is named by its id, or with many other small ones into a pack (`packs`).

Parts that are known to be zeros are never missing, and blocks of zeros in the other parts of large files are not
written. The sender's word about the size of the data decides only how much room is made at first (`reserve`).
"""

from __future__ import annotations

import os
import secrets
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from p2p.system.portable import BINARY
from p2p.transfer.content import CHUNK_BYTES, digest_of, read_sparse
from p2p.transfer.durable import write_behind
from p2p.transfer.holes import LEAST_BYTES, nonzero_ranges, pieces_with_data, write_end, write_fully, write_sparse
from p2p.transfer.packs import Drafts
from p2p.transfer.parts import FileChunk, Parts
from p2p.transfer.tree import Tree

MOST_SPARSENESS = 64  # holes in a chunk must be hashed, so a part needs room for at least this fraction of its length
STEP_BYTES = 64 << 20  # of further room, when more data arrives than was announced


class BadPart(ValueError):
    """Data that does not match the part's digest."""


class Missing(Exception):
    """This node lacks all or part of the tree."""


class IncomingObjects(Protocol):
    """The store behind an arrival. `losses` counts the deletions of corrupt objects."""

    losses: int

    def lacking(self, sizes: Mapping[str, int], root: str = "") -> list[str]: ...

    def complete(self, arrival: IncomingTree, objects: Collection[str], losses: int) -> bool: ...


@dataclass(slots=True)
class _Run:
    """Received parts that are adjacent both in a buffer, from `start` to `end`, and in a file."""

    path: str
    offset: int
    start: int
    end: int
    objects: dict[int, str]  # by the number of the part


class IncomingTree:
    """`missing`, `missing_bytes` and `touched_at` never wait for the disk."""

    def __init__(self, store: IncomingObjects, tree: Tree, folder: Path, *, in_place: bool = False) -> None:
        """With `in_place`, the store keeps its complete objects in `folder` too."""
        self.tree, self.parts, self.folder = tree, Parts(tree), folder
        self._prefix = f"{folder}{os.sep}"  # a Path for each of thousands of files takes longer than the work on them
        self.sizes = self.parts.sizes()  # of the objects
        self.packs = Drafts()
        self._stored: set[str] = set()  # objects that the store got from another tree meanwhile
        self._moves = 0  # how many files other arrivals have taken over
        self.missing_bytes = 0  # the length of the missing parts
        self.data_bytes: int | None = None  # of the whole tree, according to the sender
        self._room_bytes: int | None = None  # what is left of the reserved room, if that is less than `missing_bytes`
        self._make_room: Callable[[int], None] = lambda size: None
        self.touched_at = time.time()  # the last activity
        self.written_at = 0.0  # the last write of data
        self._store, self._in_place = store, in_place
        self._lock = threading.Lock()  # guards `_missing` and `packs`; never held during I/O
        self._whole = threading.Lock()  # serializes `prepare` and `finish`
        self._missing: dict[int, None] | None = None  # parts, in order
        self._finished = False

    @property
    def is_busy(self) -> bool:
        return self._whole.locked()

    @property
    def is_prepared(self) -> bool:
        return self._missing is not None

    @property
    def has_vanished(self) -> bool:
        """Whether its folder was deleted, with the parts that it had received. Blocks."""
        return self.is_prepared and not self.folder.is_dir()

    @property
    def needed_bytes(self) -> int:
        """The space that the missing parts are expected to take."""
        return self.missing_bytes if self._room_bytes is None else min(self.missing_bytes, self._room_bytes)

    def reserve(self, make_room: Callable[[int], None] = lambda size: None, present_bytes: int = 0) -> None:
        """Makes room for the missing data, now and whenever more arrives than expected. `present_bytes` of the tree's
        data are here already. Raises what `make_room` raises."""
        self._make_room, self._room_bytes = make_room, None
        if self.data_bytes is not None and self.data_bytes < self.tree.size:
            self._room_bytes = max(self.data_bytes - present_bytes, self.missing_bytes // MOST_SPARSENESS)
        make_room(self.needed_bytes)

    def _use_room(self, data: memoryview) -> None:
        if self._room_bytes is None:
            return
        size = sum(end - start for start, end in nonzero_ranges(data))
        if size > self._room_bytes:
            self._room_bytes = STEP_BYTES
            try:
                self._make_room(self.needed_bytes)
            except OSError:
                self._room_bytes = 0
                raise
        with self._lock:
            self._room_bytes = max((self._room_bytes or 0) - size, 0)

    def prepare(self) -> None:
        """Finds the data that is already present, in the store or from before a restart."""
        with self._whole:
            self.touched_at = time.time()
            if self._missing is not None:
                return
            self.folder.mkdir(mode=0o700, exist_ok=True)
            draft = self.folder / "list"
            draft.write_bytes(self.tree.raw)
            draft.replace(self.folder / "tree")
            gone = self._store.lacking(self.sizes, self.tree.root)
            begun = {entry.name for entry in os.scandir(self.folder)}
            if not self._in_place:
                for id in begun.intersection(self.sizes).difference(gone):
                    (self.folder / id).unlink()  # it may be partial, and would replace the store's complete object
            come = {number for id in gone if id in begun for number in self._received_earlier(id, self.path_of(id))}
            if not self._in_place:
                self.packs.plan(self.folder, self.sizes, [id for id in gone if id not in begun], begun)
            packed = self.packs.ids()
            gone = [id for id in gone if id not in packed]
            self._set_missing(number for number in self.parts.to_copy(gone) if number not in come)
            self.touched_at = time.time()

    def _received_earlier(self, id: str, path: Path) -> list[int]:
        """The parts of a file that were received before a restart."""
        wanted = list(self.parts.to_copy([id]))
        first = next(self.parts.of_objects([id]))
        with path.open("rb") as file:
            status = os.fstat(file.fileno())
            size = min(status.st_size, self.sizes[id])
            written = {first + chunk for chunk in pieces_with_data([file.fileno()], 0, size, CHUNK_BYTES)}
            come = {number for number in written | {wanted[-1]} if self._is_there(number, file.fileno())}
        soiled = written - come
        is_writable = status.st_nlink == 1 and status.st_mode & 0o200
        if status.st_size > self.sizes[id] or not (is_writable or (come.issuperset(wanted) and not soiled)):
            path.unlink()  # too long, or a changed file that must not be written to
            return []
        for number in soiled:
            _clear(path, self.parts[number])
        return sorted(come)

    def _is_there(self, number: int, handle: int) -> bool:
        part = self.parts[number]
        return digest_of(read_sparse(handle, part.length, part.offset)) == part.digest

    def _set_missing(self, numbers: Iterable[int]) -> None:
        missing = dict.fromkeys(numbers)
        size = sum(self.parts.lengths[number] for number in missing)
        with self._lock:
            self._missing, self.missing_bytes = missing, size

    def _mark_received(self, objects: Mapping[int, str], path: str, moves: int | None = None) -> None:
        """`objects` are by the numbers of the parts that were written to `path`, after that many `_moves`."""
        with self._lock:
            assert self._missing is not None, "prepare comes first"
            for number, id in objects.items():
                if number in self._missing and moves in (None, self._moves):
                    del self._missing[number]
                    self.missing_bytes -= self.parts.lengths[number]
                    self.packs.note(id, path)

    def is_missing(self, number: int) -> bool:
        return self._missing is not None and number in self._missing

    def missing(self) -> list[int]:
        with self._lock:
            assert self._missing is not None, "prepare comes first"
            return list(self._missing)

    def missing_objects(self) -> list[str]:
        return list(dict.fromkeys(self.parts[number].object for number in self.missing()))

    def write(self, number: int, data: bytes | bytearray | memoryview) -> None:
        """Writes one part. Raises BadPart if the data does not match."""
        if len(data) != self.parts.lengths[number]:
            raise self._bad_part(number)
        self.write_all([number], data)

    def write_all(self, numbers: Sequence[int], data: bytes | bytearray | memoryview) -> None:
        """As `write`, for the concatenated bytes of several parts. Those before a damaged one are written."""
        view, at, self.touched_at = memoryview(data), 0, time.time()
        sound: list[tuple[int, FileChunk]] = []
        for number in numbers:
            part = self.parts[number]
            if at + part.length > len(view) or digest_of(view[at : at + part.length]) != part.digest:
                break
            sound.append((number, part))
            at += part.length
        for run in self._runs(sound):
            self._write(run, view[run.start : run.end])
        if len(sound) < len(numbers):
            raise self._bad_part(numbers[len(sound)])

    def _bad_part(self, number: int) -> BadPart:
        return BadPart(f"part {number} of {self.tree.root[:12]} arrived damaged")

    def _runs(self, parts: Iterable[tuple[int, FileChunk]]) -> Iterator[_Run]:
        """Leaves out the parts that another caller has written."""
        run, end = None, 0
        for number, part in parts:
            start, end = end, end + part.length
            if self.is_missing(number):
                path, offset, _ = self.packs.places.get(part.object) or (self._prefix + part.object, part.offset, 0)
                if run is None or (path, start, offset - start) != (run.path, run.end, run.offset - run.start):
                    if run is not None:
                        yield run
                    run = _Run(path, offset, start, end, {})
                run.end, run.objects[number] = end, part.object
        if run is not None:
            yield run

    def _write(self, run: _Run, data: memoryview) -> None:
        self.written_at, moves = self.touched_at, self._moves
        try:
            self._use_room(data)
            handle = os.open(run.path, os.O_WRONLY | os.O_CREAT | BINARY, 0o600)
            try:
                self._writer(run)(handle, data, run.offset)
                write_behind(handle, run.offset, len(data))
            finally:
                os.close(handle)
        except OSError:
            if any(map(self.is_missing, run.objects)):
                raise
            return  # another caller has written them, and the tree is complete
        self._mark_received(run.objects, run.path, moves)

    def _writer(self, run: _Run) -> Callable[[int, memoryview, int], None]:
        size = self.sizes[next(iter(run.objects.values()))]
        if size < LEAST_BYTES:
            return write_fully
        return write_end if run.offset + run.end - run.start == size else write_sparse

    def path_of(self, id: str) -> Path:
        return self.folder / id

    def skip_stored(self, ids: Collection[str]) -> None:
        """Stops waiting for those of these objects that the store has by now."""
        with self._whole:
            for id in set(ids).difference(self._store.lacking({id: self.sizes[id] for id in ids}, self.tree.root)):
                self._stored.add(id)
                self._mark_received(dict.fromkeys(self.parts.to_copy([id]), id), self._prefix + id)
                _unlink(self._prefix + id)

    def take_over(self, id: str, other: IncomingTree) -> None:
        """Moves the other's file of an object here, and verifies its parts. Raises OSError if this arrival has one."""
        with other._whole:
            status = other.path_of(id).stat()
            if status.st_nlink > 1 or not status.st_mode & 0o200 or id in other._stored or other._missing is None:
                return  # a job's file must not be written to
            if self.path_of(id).exists():
                raise FileExistsError(self.path_of(id))
            taken = other.path_of(id).replace(self.folder / f"taken.{secrets.token_hex(8)}")
            with other._lock:
                other._moves += 1
                lost = [number for number in other.parts.to_copy([id]) if number not in other._missing]
                other._missing.update(dict.fromkeys(lost))
                other.missing_bytes += sum(other.parts.lengths[number] for number in lost)
        with self._whole:
            try:
                received = self._received_earlier(id, taken)  # it may clear parts, so no writer must find the file yet
                os.link(taken, self.path_of(id))
            finally:
                taken.unlink(missing_ok=True)
            self._mark_received(dict.fromkeys(received, id), self._prefix + id)

    def release_packs(self) -> None:
        """The store takes the packs over. An object that it loses from now on arrives as a file of its own."""
        with self._lock:
            self.packs = Drafts()

    def finish(self) -> None:
        """Moves the complete tree into the store. Idempotent. Raises Missing if an object was lost meanwhile."""
        with self._whole:
            while not self._finished:
                losses = self._store.losses
                self._finished = self._store.complete(self, self._waiting_objects(), losses)

    def finish_from_store(self) -> None:
        """As `finish`, when the store has got the missing objects in another way."""
        self.prepare()
        self.skip_stored(self.missing_objects())
        self.finish()

    def _waiting_objects(self) -> list[str]:
        """The objects that are files in this arrival's folder. Raises Missing unless its packs or the store have all
        the others."""
        if missing := self.missing():
            raise Missing(f"{len(missing)} parts of {self.tree.root[:12]} have not arrived")
        self.touched_at = time.time()
        here = {entry.name for entry in os.scandir(self.folder)} - self._stored
        others = self.sizes.keys() - here - self.packs.ids()
        if gone := self._store.lacking({id: self.sizes[id] for id in others}, self.tree.root):
            self._stored.difference_update(gone)
            self._set_missing(self.parts.to_copy(gone))
            raise Missing(f"{len(gone)} files of {self.tree.root[:12]} were damaged on this disk")
        return [id for id in self.sizes if id in here]


def _clear(path: Path, part: FileChunk) -> None:
    """Overwrites the data in a part's place with zeros, because the zeros of the part itself will not be written."""
    with path.open("r+b") as file:
        for start, end in nonzero_ranges(read_sparse(file.fileno(), part.length, part.offset)):
            write_fully(file.fileno(), bytes(end - start), part.offset + start)


def _unlink(path: str) -> None:
    with suppress(FileNotFoundError):
        os.unlink(path)  # noqa: PTH108 - see `IncomingTree._prefix`
