"""Chooses what a node deletes by itself, and in which order. None of it is a job's stored result or a named file. Pure.

When space is short, the node goes through `STEPS` until enough is free. It measures the candidates of one step at a
time, because that may take a query to the leader or a scan of many folders. Times are unix seconds.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from enum import Enum, auto
from typing import NamedTuple, Protocol, TypeVar

from coordination.space.amounts import LOW_SHARE, NOTHING, Disk, Space, total

YOUNG_SECONDS = 3600.0  # the job of a tree that was used within this time may be about to be submitted
IN_USE_SECONDS = 10.0  # an archived tree that has just been fetched is about to be used
MOUNTED_SECONDS = 3600.0  # a tree that a job has mounted is touched more often than this
HEADROOM = 0.25  # superseded and archived trees go ahead of need, until this share of the space for files is free
PROTECTED_FAILURES = 20  # newest failed attempts, whose folders are deleted last when the disk is short
SHORT_DISK_SHARE = 0.25  # while more of the disk is free, folders with an only copy are exempt from the share
LEAST_RESERVE_BYTES = 2 << 20  # so that a job can start
MARGIN_SHARE, MARGIN_BYTES = 0.15, 256 << 20  # the largest margin above the reserve, which finished folders leave free
CACHE_SHORT_SHARE, CACHE_SHORT_BYTES = 0.1, 5 << 30  # caches give way while less than both is free
MOST_CACHE_ENTRIES = 10_000


class DeletionStage(Enum):
    SUPERSEDED_SNAPSHOTS = auto()
    INTERRUPTED_TRANSFERS = auto()
    FINISHED_FOLDERS = auto()
    UNNEEDED_TREES = auto()  # and then archived ones
    CACHES = auto()


# Folders are deleted only if that is enough (`lack_for_folders`), which it may be after the other steps.
STEPS = (*DeletionStage, DeletionStage.FINISHED_FOLDERS)


class Used(Protocol):
    @property
    def used_at(self) -> float: ...


T = TypeVar("T")
U = TypeVar("U", bound=Used)


def first_to_free(candidates: Iterable[tuple[T, Space]], lacking: Space) -> list[T]:
    """The first candidates that together free what is lacking, or all of them."""
    chosen = []
    for candidate, size in candidates:
        if not lacking:
            break
        chosen.append(candidate)
        lacking -= size
    return chosen


# -- stored trees ------------------------------------------------------------------------------------------------------


def unused_trees(trees: Iterable[U], now: float, keep_hours: float = 0.0) -> list[U]:
    """The trees that may go unless a job or a name needs them, least recently used first. `keep_hours` is
    ``files.keep_unused_hours``, which does not apply while space is short."""
    since = now - max(keep_hours * 3600, YOUNG_SECONDS)
    return sorted((tree for tree in trees if tree.used_at <= since), key=lambda tree: tree.used_at)


def idle_trees(trees: Iterable[tuple[U, bool]], now: float) -> list[U]:
    """The trees that may go if the archive has them, least recently used first. Each is given with whether a job may
    have mounted it."""
    idle = (
        tree for tree, is_shared in trees if now - tree.used_at >= (MOUNTED_SECONDS if is_shared else IN_USE_SECONDS)
    )
    return sorted(idle, key=lambda tree: tree.used_at)


def headroom(stored: Space, room: Space) -> Space:
    """The room for which superseded snapshots and archived trees are deleted."""
    return (stored + room).at_least(NOTHING) * HEADROOM


def least_room(stored: Space, room: Space) -> Space:
    """The room for which unneeded trees are deleted ahead of need. Below it, the leader deletes results."""
    return (stored + room).at_least(NOTHING) * LOW_SHARE


# -- snapshots ---------------------------------------------------------------------------------------------------------


def spare_snapshots(snapshots: Sequence[Mapping[str, int]], lacking: int) -> list[int]:
    """The positions of the first snapshots that together free `lacking` bytes, without those that free nothing. Each
    snapshot is given as the sizes of its objects, and an object is freed with the last snapshot that has it."""
    users, freed = Counter(id for objects in snapshots for id in objects), 0
    for last, objects in enumerate(snapshots):
        users.subtract(objects.keys())
        freed += sum(size for id, size in objects.items() if not users[id])
        if freed >= lacking:
            return _necessary(snapshots[: last + 1], {id for id, count in users.items() if not count}, freed - lacking)
    return []


def _necessary(snapshots: Sequence[Mapping[str, int]], freed: set[str], surplus: int) -> list[int]:
    """Spares the snapshots without which enough is still freed, the most valuable first."""
    chosen = []
    for at, objects in reversed(list(enumerate(snapshots))):
        if (size := sum(objects[id] for id in freed.intersection(objects))) <= surplus:
            freed, surplus = freed.difference(objects), surplus - size
        else:
            chosen.append(at)
    return chosen[::-1]


def surplus_own_snapshots(snapshots: Sequence[Mapping[str, int]], limit_bytes: float) -> int:
    """How many of a running job's oldest snapshots its host leaves to other nodes, so that the rest fit into the limit.
    Each is given as the sizes of the objects that take space beside the job's own files."""
    for count in range(len(snapshots)):
        if sum({id: size for objects in snapshots[count:] for id, size in objects.items()}.values()) <= limit_bytes:
            return count
    return len(snapshots)


# -- caches ------------------------------------------------------------------------------------------------------------


def cache_excess(disk: Disk, used: Space, *, limit_bytes: int, reserve_bytes: int) -> Space:
    """By how much the caches must shrink, because of their limit or because the disk is nearly full."""
    wanted = Space(min(int(disk.total.bytes * CACHE_SHORT_SHARE), CACHE_SHORT_BYTES))
    lacking = wanted.at_least(disk.reserve(2 * reserve_bytes)) - disk.free
    return lacking.at_least(Space(used.bytes - limit_bytes))


def cache_order(parts: Iterable[U], used_before: float) -> list[U]:
    """The parts of the caches that may go, least recently used first."""
    return sorted((part for part in parts if part.used_at <= used_before), key=lambda part: part.used_at)


# -- the folders of finished attempts ----------------------------------------------------------------------------------


class Folder(NamedTuple):
    """The folder of a finished attempt. Sorts by age, the oldest first."""

    at: float
    name: str
    failed: bool
    has_results: bool = False  # that were too large to store
    has_only_copy: bool = False  # of files that a warning or an error refers to, or nothing says that it has none
    is_unverified: bool = False  # an earlier release has left it, and may not have marked an only copy

    @property
    def is_disposable(self) -> bool:
        """Whether a lack of space may delete it without the user's command."""
        return not (self.has_results or self.has_only_copy or self.is_unverified)

    @property
    def worth(self) -> tuple[bool, bool]:
        """Folders of greater worth are deleted later, whatever their age."""
        return self.has_results, self.has_only_copy


def folders_to_free(sizes: Mapping[Folder, Space], lacking: Space) -> list[Folder]:
    """The oldest folders go first, then recent failures, then unverified ones, and those with an only copy last."""
    oldest_first = sorted(sizes)
    failures = {*[folder for folder in oldest_first if folder.failed and folder.is_disposable][-PROTECTED_FAILURES:]}
    ordered = sorted(oldest_first, key=lambda folder: (folder.worth, folder.is_unverified, folder in failures))
    return first_to_free(((folder, sizes[folder]) for folder in ordered), lacking)


def recent_folders(folders: Collection[Folder], now: float, *, keep: int, hours: float) -> list[Folder]:
    """The folders that ``work.keep_folders`` and ``work.keep_folders_hours`` keep."""
    recent = (folder for folder in folders if folder.at >= now - hours * 3600)
    return sorted(recent, key=lambda folder: (folder.worth, folder), reverse=True)[:keep]


def folders_over_share(sizes: Mapping[Folder, Space], disk: Disk, share: float) -> list[Folder]:
    """The folders that go so that the others fit into ``work.keep_folders_disk_share``."""
    short = disk.total * SHORT_DISK_SHARE - disk.free
    only_copies = total(size for folder, size in sizes.items() if not folder.is_disposable)
    exempt = Space(0 if short.bytes > 0 else only_copies.bytes, 0 if short.inodes > 0 else only_copies.inodes)
    used = total(sizes.values()) - exempt
    return folders_to_free(sizes, used - disk.total * share)


def free_for_jobs(disk: Disk, reserve_bytes: int, files: int = 0) -> Space:
    """What finished folders leave free, so that they never stop the populator or a job. A job may be about to get this
    many input `files`, each of which may take an inode in the store and another in the job's folder."""
    reserve = disk.reserve(reserve_bytes)
    margin = min(reserve_bytes, MARGIN_BYTES, int(disk.total.bytes * MARGIN_SHARE))
    return reserve + Space(margin, reserve.inodes + 2 * files)


def lack_for_folders(disk: Disk, wanted_free: Space, disposable: Space, reserve_bytes: int) -> Space:
    """How much of the `disposable` folders goes so that `wanted_free` is free. If they have too few bytes for that,
    they only restore `free_for_jobs`, because the request is then rejected anyway. None is rejected for inodes."""
    is_enough = disk.free.bytes + disposable.bytes >= wanted_free.bytes
    goal = wanted_free.bytes if is_enough else max(free_for_jobs(disk, reserve_bytes).bytes, LEAST_RESERVE_BYTES)
    return Space(goal, wanted_free.inodes) - disk.free
