"""Amounts of disk space, and the limits that follow from a disk's size. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple

UNLIMITED = 1 << 60  # the inodes of a file system that has no fixed number
RESERVE_INODES = 10_000
LOW_SHARE = 0.1  # a node lacks space while less than this share of its room for files is free


@dataclass(slots=True)  # never changed, but a frozen class takes three times as long to create
class Space:
    """An amount of both resources of a disk. Either may be negative."""

    bytes: int = 0
    inodes: int = 0

    def __add__(self, other: Space) -> Space:
        return Space(self.bytes + other.bytes, self.inodes + other.inodes)

    def __sub__(self, other: Space) -> Space:
        return Space(self.bytes - other.bytes, self.inodes - other.inodes)

    def __mul__(self, factor: float) -> Space:
        return Space(int(self.bytes * factor), int(self.inodes * factor))

    def __bool__(self) -> bool:
        """Whether there is some of either resource. ``if wanted - free`` therefore asks whether something lacks."""
        return self.bytes > 0 or self.inodes > 0

    def at_least(self, other: Space) -> Space:
        return Space(max(self.bytes, other.bytes), max(self.inodes, other.inodes))

    def relieves(self, lacking: Space) -> bool:
        """Whether this amount includes a resource that is lacking."""
        return (self.bytes > 0 and lacking.bytes > 0) or (self.inodes > 0 and lacking.inodes > 0)


NOTHING, PLENTY = Space(), Space(UNLIMITED, UNLIMITED)


def total(amounts: Iterable[Space]) -> Space:
    return sum(amounts, NOTHING)


def of_tree(size: int, files: int) -> Space:
    """What a stored tree takes at most. Its list of files is one more file."""
    return Space(size, files + 1)


class Disk(NamedTuple):
    total: Space
    free: Space

    def reserve(self, reserve_bytes: int) -> Space:
        """What must stay free for the journal and for running jobs. With less, the node raises ``disk_low``."""
        return Space(reserve_bytes, min(RESERVE_INODES, self.total.inodes // 10))

    def room(self, stored: Space, *, share: float, reserve_bytes: int) -> Space:
        """How much more the file store may take. `share` is ``files.disk_share``, which limits bytes."""
        free = self.free - self.reserve(reserve_bytes)
        return Space(min(free.bytes, int(self.total.bytes * share) - stored.bytes), free.inodes)


class StoreSpace(NamedTuple):
    """A node's file store, as the node reports it to the leader. The default is a node that has not reported."""

    capacity: Space = PLENTY  # what the store holds and may still take
    room: Space = PLENTY  # what is left of that once the node has deleted what it can
    lacking: Space = NOTHING  # what only the deletion of results can free
    is_full: bool = False  # it has no room, or has rejected files that still do not fit

    def after_freeing(self, freed: Space) -> StoreSpace:
        return self._replace(room=self.room + freed, lacking=(self.lacking - freed).at_least(NOTHING))


def store_space(stored: Space, room: Space, *, unneeded: Space = NOTHING, refused_bytes: int = 0) -> StoreSpace:
    """`room` is `Disk.room`. `unneeded` is the part of `stored` that no job or name needs, and `refused_bytes` the size
    of a tree that did not fit."""
    capacity, refused = (stored + room).at_least(NOTHING), Space(refused_bytes)
    lacking = (capacity * LOW_SHARE).at_least(refused) - room - unneeded
    is_full = bool(refused.at_least(Space(1, 1)) - room)
    return StoreSpace(capacity, room + unneeded, lacking.at_least(NOTHING), is_full)
