"""Packs: files that hold thousands of small objects each. Blocks.

Creating, naming and flushing a file costs as much as receiving 50 kB. A node therefore writes the small objects of a
large tree into a few packs, and gives them files of their own later (`p2p.filestore.storing.objects`).

::

    the objects, with holes for those that did not arrive | index | digest of the index | length of the index

An object's place follows from the tree alone, so parts may arrive in any order and an arrival resumes without a record.
The index is a msgpack list of ``[id, offset, length]``, and is written when the tree is complete.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Collection, Mapping
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

import msgpack

from p2p.transfer.content import DIGEST_BYTES, digest_of, read_fully

SMALL_BYTES = 32 << 10  # a larger object gets its own file immediately
LEAST_OBJECTS = 1_000  # so do the small ones, if a node lacks fewer than this
MOST_OBJECTS = 2_048  # in one pack
_DRAFT = "pack."  # with a number, the name of a pack in the folder of an arrival
_END = struct.Struct(f"<{DIGEST_BYTES}sI")


class BadPack(ValueError):
    """The index of a pack is damaged."""


class PackLocation(NamedTuple):
    """Where an object is. `pack` is a path."""

    pack: str
    offset: int
    length: int


class Drafts:
    """The packs of an arrival. Its lock guards `note`."""

    def __init__(self) -> None:
        self.places: dict[str, PackLocation] = {}  # of the objects that are to be written into packs
        self.written: dict[str, dict[str, PackLocation]] = {}  # those that have been, by pack

    def plan(self, folder: Path, sizes: Mapping[str, int], lacking: Collection[str], names: Collection[str]) -> None:
        """Chooses which of the `lacking` objects go into packs, and finds those that arrived before a restart. `sizes`
        has all objects of the tree, and `names` are the files in the arrival's `folder`."""
        begun = {f"{folder}{os.sep}{name}" for name in names if name.startswith(_DRAFT)}
        if not begun and sum(sizes[id] <= SMALL_BYTES for id in lacking) < LEAST_OBJECTS:
            return
        places = _places(f"{folder}{os.sep}{_DRAFT}", sizes)
        self.places = {id: places[id] for id in lacking if id in places}
        for pack, planned in groupby(self.places.items() if begun else (), lambda placed: placed[1].pack):
            if pack in begun:
                content = memoryview(Path(pack).read_bytes())
                for id, (_, offset, length) in planned:
                    if digest_of(content[offset : offset + length]).hex() == id:
                        self.note(id, pack)

    def note(self, id: str, path: str) -> None:
        """Records that an object was written to `path`, if that is its pack."""
        if (place := self.places.get(id)) is not None and place.pack == path:
            self.written.setdefault(path, {})[id] = place

    def ids(self) -> set[str]:
        """The objects that have been written."""
        return set[str]().union(*self.written.values())

    def read(self, id: str) -> bytes | None:
        """None if the object has not been written into a pack."""
        place = self.places.get(id)
        if place is None or id not in self.written.get(place.pack, ()):
            return None
        with Path(place.pack).open("rb") as file:
            return read_fully(file.fileno(), place.length, place.offset)

    def seal(self) -> dict[str, dict[str, PackLocation]]:
        """Writes each pack's index, and returns `written`. May be repeated."""
        ends = {pack: offset + length for pack, offset, length in self.places.values()}
        for pack, places in self.written.items():
            index = msgpack.packb([(id, offset, length) for id, (_, offset, length) in places.items()])
            with Path(pack).open("r+b") as file:
                file.seek(max(file.seek(0, os.SEEK_END), ends[pack]))  # a slow source may still write to any place
                file.write(index + _END.pack(digest_of(index), len(index)))
        return self.written


def _places(prefix: str, sizes: Mapping[str, int]) -> dict[str, PackLocation]:
    places: dict[str, PackLocation] = {}
    pack, offset = "", 0
    for id, size in sizes.items():
        if size <= SMALL_BYTES:
            if len(places) % MOST_OBJECTS == 0:
                pack, offset = f"{prefix}{len(places) // MOST_OBJECTS}", 0
            places[id] = PackLocation(pack, offset, size)
            offset += size
    return places


def read_index(pack: str) -> dict[str, PackLocation]:
    """The objects of a sealed pack. Raises BadPack and OSError."""
    with Path(pack).open("rb", buffering=0) as file:
        end = file.seek(0, os.SEEK_END) - _END.size
        if end > 0:
            digest, length = _END.unpack(read_fully(file.fileno(), _END.size, end))
            if length <= end and digest_of(index := read_fully(file.fileno(), length, end - length)) == digest:
                return {id: PackLocation(pack, offset, length) for id, offset, length in msgpack.unpackb(index)}
    raise BadPack(f"the index of {pack} is damaged")
