"""The contents of files on a node's disk, by id. Blocks; thread-safe. `store` decides which of them exist.

An object is *loose*, a file of its own, or is in a pack (`p2p.transfer.packs`). Both are durable. A pack never changes,
and lasts only until it is *loosened*: its objects get their own files, and it is deleted. That happens in the
background after a few minutes, or as soon as one of its objects is deleted. The index in memory thus stays small.

An object that is only lent (`loans`) can be read, but is neither listed nor has a size here.
"""

# ruff: noqa: PTH105, PTH108, PTH116 - a Path for each of thousands of files takes longer than the work on them

from __future__ import annotations

import errno
import logging
import os
import secrets
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from heapq import merge
from itertools import groupby, islice
from pathlib import Path
from typing import NamedTuple

from p2p.filestore.storing.flush import sync_all
from p2p.filestore.storing.loans import Loans
from p2p.system import disk_space
from p2p.system.portable import READ_NO_FOLLOW
from p2p.transfer.content import CHUNK_BYTES, count_chunks, digest_of, read_chunks, read_fully, read_sparse
from p2p.transfer.durable import delete
from p2p.transfer.holes import LEAST_BYTES, data_bytes, data_bytes_at, data_ranges
from p2p.transfer.packs import BadPack, PackLocation, read_index

log = logging.getLogger(__name__)

SPARE_BYTES, SPARE_INODES = 1 << 30, 50_000  # that optional work leaves free
LISTED_PER_ID = 4  # looking for a file that does not exist costs more than listing this many
_READ = os.O_RDONLY | os.O_CLOEXEC


class _Pack(NamedTuple):
    places: dict[str, PackLocation]
    added_at: float  # unix seconds
    content_bytes: int  # where its last object ends


class ObjectFiles:
    """The objects of the store in `folder`."""

    def __init__(self, folder: Path) -> None:
        self._loose, self._folder = folder / "objects", folder / "packs"
        self._drafts = self._folder / "drafts"
        for part in (self._loose, self._folder):
            part.mkdir(mode=0o700, exist_ok=True)
        delete(self._drafts)
        self.loans = Loans(folder / "loans")
        self._packs: dict[str, _Pack] = {}  # by path
        self._packed: dict[str, PackLocation] = {}  # by id; an object that is deleted leaves this table before its pack
        self.loosening = threading.RLock()  # no pack is deleted while it is held
        self.copies: dict[str, bytes] = {}  # paths of unflushed copies of packed objects, to become their own files
        self.unreadable: list[Path] = []  # packs whose objects are lost
        self._lock = threading.Lock()  # held while objects appear, disappear or are measured, but never during a flush
        self.used_bytes = 0  # without holes; complete from the first `measure` on
        self._loose_bytes: Counter[str] = Counter()  # by prefix
        self._loose_files: Counter[str] = Counter()
        self._prefixes: set[str] = set()  # whose folders are known to be durable
        self._unflushed: dict[str, str] = {}  # the objects whose names are not durable yet, with their earlier paths
        for pack in self._folder.iterdir():
            try:
                self._index(str(pack), read_index(str(pack)), pack.stat().st_mtime)
            except (BadPack, OSError) as error:
                if isinstance(error, OSError) and error.errno != errno.EIO:
                    raise
                log.warning("a pack of small files cannot be read: %s", error)
                self.unreadable.append(pack)

    def _index(self, pack: str, places: dict[str, PackLocation], added_at: float) -> None:
        content_bytes = max((place.offset + place.length for place in places.values()), default=0)
        with self._lock:
            self.used_bytes += sum(place.length for id, place in places.items() if id not in self._packed)
            self._packs[pack] = _Pack(places, added_at, content_bytes)
            self._packed.update(places)

    # -- lookup. Packs come first, because an object leaves its pack only after it has become loose --------------------

    def name(self, id: str) -> str:
        """The path of an object that is loose."""
        return f"{self._loose}/{id[:2]}/{id[2:]}"

    def is_packed(self, id: str) -> bool:
        return id in self._packed

    def is_lent(self, id: str) -> bool:
        return id in self.loans and self.size(id) is None

    def size(self, id: str) -> int | None:
        """None if there is no such object."""
        if (place := self._packed.get(id)) is not None:
            return place.length
        status = self._status(id)
        return None if status is None else status.st_size

    def data_bytes(self, id: str, size: int) -> int:
        """The space that an object of this size takes, also a lent one. `size` if it cannot be measured."""
        try:
            handle, place = self.open(id)
        except OSError:
            return size
        try:
            return size if place is not None else data_bytes(handle, size)
        finally:
            os.close(handle)

    def data_ranges(self, id: str, start: int, end: int) -> list[tuple[int, int]]:
        """Where a large object may have data. Everywhere if it is gone, which a read then reports."""
        try:
            handle, _ = self.open(id)
        except OSError:
            return [(start, end)]
        try:
            return list(data_ranges(handle, start, end))
        finally:
            os.close(handle)

    def _space(self, id: str) -> int:
        """Of a loose object, or 0."""
        status = self._status(id)
        return 0 if status is None else data_bytes_at(self.name(id), status)

    def _status(self, id: str) -> os.stat_result | None:
        try:
            return os.stat(self.name(id))
        except OSError:
            return None

    def lacking(self, sizes: Mapping[str, int]) -> list[str]:
        """Those of these objects that are not here with their size. Their sequence is kept."""
        for pack in self.packs_of(sizes) if self._packs else ():
            self._forget_cut_off(pack)
        by_prefix: dict[str, list[str]] = {}
        for id, size in sizes.items():
            if (place := self._packed.get(id)) is None or place.length != size:
                by_prefix.setdefault(id[:2], []).append(id)
        lacking: set[str] = set()
        for prefix, ids in by_prefix.items():
            names = self._few_names(prefix, LISTED_PER_ID * len(ids)) if len(ids) >= LISTED_PER_ID else None
            lacking.update(
                id for id in ids if (names is not None and id[2:] not in names) or self.size(id) != sizes[id]
            )
        return [id for id in sizes if id in lacking]

    def _forget_cut_off(self, path: str) -> None:
        """Forgets the objects that a pack has lost because it was deleted or truncated."""
        try:
            length = os.stat(path).st_size
        except FileNotFoundError:
            length = 0
        if (pack := self._packs.get(path)) is not None and length < pack.content_bytes:
            for id, place in pack.places.items():
                if place.offset + place.length > length and self._packed.get(id) is place:
                    self.forget(id)

    def _few_names(self, prefix: str, most: int) -> set[str] | None:
        """The names in a folder of loose objects, or None if it has more than `most`."""
        try:
            with os.scandir(self._loose / prefix) as entries:
                names = {entry.name for entry in islice(entries, most + 1)}
        except FileNotFoundError:
            return set()
        return names if len(names) <= most else None

    def listing(self, after: str = "") -> Iterator[tuple[str, int]]:
        """Yields (id, size) for the objects after `after`, in order of id."""
        packed = sorted((id, place.length) for id, place in self._packed.copy().items() if id > after)
        return (next(same) for _, same in groupby(merge(packed, self._list_loose(after)), lambda listed: listed[0]))

    def _list_loose(self, after: str) -> Iterator[tuple[str, int]]:
        for prefix in sorted(entry.name for entry in os.scandir(self._loose)):
            if prefix < after[:2]:
                continue
            entries = []
            with suppress(FileNotFoundError):  # a scrub resumes this listing days later
                entries = sorted(os.scandir(self._loose / prefix), key=lambda entry: entry.name)
            for entry in entries:
                if prefix + entry.name > after:
                    with suppress(FileNotFoundError):
                        yield prefix + entry.name, entry.stat().st_size

    # -- reading. These raise FileNotFoundError if an object is gone ---------------------------------------------------

    def open(self, id: str) -> tuple[int, PackLocation | None]:
        """A file descriptor that has the object, and its place there if that is a pack."""
        if (place := self._packed.get(id)) is not None:
            with suppress(FileNotFoundError):  # it has just been loosened
                return os.open(place.pack, _READ), place
        if self.is_lent(id):
            with suppress(FileNotFoundError):  # it has just become an object of its own
                return self.loans.open(id), None
        return os.open(self.name(id), _READ), None

    def read(self, pieces: Iterable[tuple[str, int, int]]) -> list[bytes]:
        """The bytes of each (id, offset, length), unverified. They are fewer if the object is shorter."""
        found, handle, pack = [], -1, ""
        read_lent = lru_cache(1)(self.loans.read) if self.loans else self.loans.read
        try:
            for id, offset, length in pieces:
                if self.is_lent(id) and (data := _read_lent(read_lent, id, offset, length)) is not None:
                    found.append(data)
                    continue
                place = self._packed.get(id)
                if place is None or place.pack != pack:
                    if handle >= 0:
                        os.close(handle)
                        handle = -1
                    handle, place = self.open(id)
                    pack = place.pack if place is not None else ""
                if place is None:
                    found.append(read_sparse(handle, length, offset))
                else:
                    found.append(read_fully(handle, max(min(length, place.length - offset), 0), place.offset + offset))
        finally:
            if handle >= 0:
                os.close(handle)
        return found

    def chunks(self, id: str) -> Iterator[tuple[int, bytes]]:
        """(size, digest) of each chunk of an object, as it is read."""
        handle, place = self.open(id)
        try:
            if place is None:
                yield from read_chunks(handle)
            else:
                yield place.length, digest_of(read_fully(handle, place.length, place.offset))
        finally:
            os.close(handle)

    # -- adding and deleting -------------------------------------------------------------------------------------------

    def add(self, files: Mapping[str, str], sizes: Mapping[str, int]) -> None:
        """Durably moves files that are already flushed to the names of their objects. `sizes` may include further
        objects that the caller relies on. If another thread is still adding those, they become durable too."""
        for id, path in files.items():
            self._move_in(id, path, sizes[id])
        with self._lock:
            unflushed = {id: self._unflushed[id] for id in sizes if id in self._unflushed}
        prefixes = {id[:2] for id in unflushed}
        folders = [f"{self._loose}/{prefix}" for prefix in prefixes]
        if not prefixes <= self._prefixes:
            folders.append(str(self._loose))
        sync_all(folders, self._loose)
        with self._lock:
            self._prefixes |= prefixes
            for id, path in unflushed.items():
                if self._unflushed.get(id) is path:
                    del self._unflushed[id]

    def _move_in(self, id: str, path: str, size: int) -> None:
        with self._lock:
            replaced = self._status(id)
            freed = data_bytes_at(self.name(id), replaced) if replaced else 0
            try:
                os.replace(path, self.name(id))
            except FileNotFoundError:
                self._prefixes.discard(id[:2])
                (self._loose / id[:2]).mkdir(mode=0o700, exist_ok=True)
                os.replace(path, self.name(id))
            self._unflushed[id] = path
            self._count(id[:2], (size if size < LEAST_BYTES else self._space(id)) - freed, int(replaced is None))
        if replaced is not None:
            with suppress(FileNotFoundError):
                os.unlink(path)  # a rename onto the same file leaves both names

    def add_packs(self, drafts: Mapping[str, Mapping[str, PackLocation]]) -> None:
        """Durably takes over packs that are sealed and flushed. Each is given by its path, with its objects."""
        moved = {draft: f"{self._folder}/{secrets.token_hex(16)}" for draft in drafts}
        for draft, pack in moved.items():
            os.replace(draft, pack)
        sync_all([self._folder] if moved else [], self._folder)
        for draft, pack in moved.items():
            places = {id: PackLocation(pack, offset, length) for id, (_, offset, length) in drafts[draft].items()}
            self._index(pack, places, time.time())

    def forget(self, id: str) -> None:
        """Deletes an object if it is packed. Its space is freed when its pack is loosened."""
        with self._lock:
            if (place := self._packed.pop(id, None)) is not None:
                self.used_bytes -= place.length
        self.copies.pop(id, None)

    def remove(self, id: str, dispose: Callable[[str], object]) -> None:
        """Deletes an object. If it has a file, `dispose` must take that from its path."""
        self.forget(id)
        with self._lock:
            freed = self._space(id)
            with suppress(FileNotFoundError):
                dispose(self.name(id))
                self._count(id[:2], -freed, -1)

    def measure(self) -> None:
        """Corrects `used_bytes` by the size of every file."""
        for prefix in {entry.name for entry in os.scandir(self._loose)}.union(self._loose_bytes):
            with self._lock:
                sizes = []
                with suppress(FileNotFoundError), os.scandir(self._loose / prefix) as entries:
                    sizes = [data_bytes_at(entry.path, entry.stat()) for entry in entries]
                self._count(prefix, sum(sizes) - self._loose_bytes[prefix], len(sizes) - self._loose_files[prefix])

    @property
    def used_inodes(self) -> int:
        with self._lock:
            return self._loose_files.total() + len(self._packs)

    def _count(self, prefix: str, size: int, files: int) -> None:
        self._loose_files[prefix] += files
        self._loose_bytes[prefix] += size
        self.used_bytes += size

    # -- loosening -----------------------------------------------------------------------------------------------------

    def packs_of(self, ids: Iterable[str]) -> set[str]:
        return {place.pack for id in ids if (place := self._packed.get(id)) is not None}

    def packs_before(self, when: float) -> list[str]:
        return [path for path, pack in self._packs.copy().items() if pack.added_at <= when]

    def packs_with_garbage(self) -> list[str]:
        return [path for path, pack in self._packs.copy().items() if not all(map(self.is_packed, pack.places))]

    def has_room(self, size: int, files: int) -> bool:
        """Whether that many more bytes and files leave the disk far from full."""
        inodes = disk_space.free_inodes(os.statvfs(self._folder))
        has_inodes = inodes is None or inodes - files >= SPARE_INODES
        return has_inodes and disk_space.usage(self._folder).free - size >= SPARE_BYTES

    def loosen(self, pack: str) -> list[str]:
        """Gives the objects of a pack their own files, and deletes it. If some are damaged, it changes nothing and
        returns those."""
        with self.loosening:
            if pack not in self._packs:
                return []
            own = {id: place for id, place in self._packs[pack].places.items() if self._packed.get(id) is place}
            if own and (damaged := self._write_all(own)):  # deleting all of a pack needs no free space
                return damaged
            for id in own:
                self.forget(id)
            del self._packs[pack]
            Path(pack).unlink(missing_ok=True)
            return []

    def _write_all(self, places: Mapping[str, PackLocation]) -> list[str]:
        self._drafts.mkdir(mode=0o700, exist_ok=True)
        try:
            drafts = {id: f"{self._drafts}/{id}" for id in places}
            damaged = [id for id, draft in drafts.items() if not self._write(id, places[id].length, draft)]
            if not damaged:
                sync_all(drafts.values(), self._folder)
                self.add(drafts, {id: place.length for id, place in places.items()})
            return damaged
        finally:
            delete(self._drafts)

    def _write(self, id: str, size: int, draft: str) -> bool:
        """Creates a file with a packed object. Returns False if the object is damaged."""
        sources = os.fsencode(self.name(id)), self.copies.get(id, b"")  # shared folders keep their inodes this way
        for source in filter(None, sources):
            with suppress(OSError):
                os.link(source, draft)
                if _has_digest(draft, size, id):
                    return True
            with suppress(FileNotFoundError):
                os.unlink(draft)
        try:
            (data,) = self.read([(id, 0, size)])
        except OSError as error:
            if error.errno not in (errno.EIO, errno.ENOENT):
                raise
            return False
        with open(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o444), "wb") as file:  # noqa: PTH123
            file.write(data)
        return digest_of(data).hex() == id


def _read_lent(read: Callable[[str, int, int], bytes | None], id: str, offset: int, length: int) -> bytes | None:
    """Asks `read` for whole chunks, so that a cache verifies a chunk once for all the pieces between its holes."""
    skipped = offset % CHUNK_BYTES
    chunks = read(id, offset - skipped, count_chunks(skipped + length) * CHUNK_BYTES)
    return None if chunks is None else chunks[skipped : skipped + length]


def _has_digest(path: str, size: int, id: str) -> bool:
    handle = os.open(path, READ_NO_FOLLOW)
    try:
        return digest_of(read_fully(handle, size + 1, 0)).hex() == id
    finally:
        os.close(handle)
