"""An index of pending lanes, for finding the next lane that could use free capacity. Pure.

Jobs often differ slightly, so there may be as many lanes as jobs, and freed capacity must not cost a scan of them all.
Lanes of one group, user and kind with similar requests (each amount within a factor of two) share a *shelf*, sorted by
the priority and age of their first jobs. A shelf is divided into blocks, and each block records the minimum request for
each resource. If less than that is free, the whole block is skipped.

A skipped lane certainly fits nowhere, but a returned lane may not fit either. `planner` supplies the free capacity (as
`Ask` limits) and makes the decision.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Callable, Hashable, Iterator, Sequence
from dataclasses import fields
from functools import lru_cache
from operator import attrgetter
from typing import Any, NamedTuple

from coordination.jobs.lane import Head
from coordination.scheduling.fit import MAX_KNOWN_NEEDS, Need

BLOCK = 128  # lanes, at most
MANY = 256  # with more shelves than this, new ones differ by group, user and kind only: each shelf costs a lookup
ALL = 1 << 62  # larger than any request


class Ask(NamedTuple):
    """The amounts that a lane's first job requests, or an upper limit on such a request."""

    cpu_milli: int = ALL
    memory_mb: int = ALL
    disk_mb: int = ALL
    gpus: int = ALL
    share: int = ALL  # of each GPU
    gpu_memory_mb: int = ALL  # of each GPU
    bound_ms: int = ALL  # how long it may take; ALL: unknown
    unimportance: int = ALL  # minus its priority

    def fits(self, most: Ask) -> bool:
        """Whether none of these amounts is more than `most` has."""
        return (
            self[0] <= most[0]
            and self[1] <= most[1]
            and self[2] <= most[2]
            and self[3] <= most[3]
            and self[4] <= most[4]
            and self[5] <= most[5]
            and self[6] <= most[6]
            and self[7] <= most[7]
        )


# (negated priority, number of the first job, lane, request). Entries sort in scheduling order.
Entry = tuple[int, int, int, Ask]
Place = tuple[int, int]  # in that order
START: Place = (-ALL, 0)


# The fields of `Need` that a family omits: the amounts, which `Ask` holds, and the hints and preferences, which never
# rule out a node. Every other field is copied unchanged.
_NOT_OF_FAMILY = frozenset(
    {"cpu_milli", "memory_mb", "disk_mb", "gpus", "share", "gpu_memory_mb", "nodes"}
    | {"avoid", "last_resort", "gpu_memory_above_mb", "avoids_mig", "prefer", "files", "shape"}
    | {"job", "component", "ports", "tags"}  # each job would be a family
)
_OF_FAMILY = tuple(field.name for field in fields(Need) if field.name not in _NOT_OF_FAMILY)
_family_values = attrgetter(*_OF_FAMILY)


def family_of(need: Need) -> Need:
    """The need without its amounts and hints, which leaves the constraints on nodes and GPUs. Interned."""
    gpus = min(need.gpus, 2)  # one or several: several must be visible to one process, see `PlannedGpu.alone`
    return _family(gpus, _family_values(need))


@lru_cache(maxsize=MAX_KNOWN_NEEDS)
def _family(gpus: int, values: tuple[Any, ...]) -> Need:
    return Need(cpu_milli=0, gpus=gpus, share=1, **dict(zip(_OF_FAMILY, values, strict=True)))


ANYTHING, NOTHING = Need(gpus=1), Need()  # needs that every node with GPUs serves, and every node


def ask_of(need: Need, bound_ms: int, head: Head) -> Ask:
    share, gpu_memory = (need.share, need.gpu_memory_mb) if need.gpus else (0, 0)
    amounts = (need.cpu_milli, need.memory_mb, need.disk_mb, need.gpus, share, gpu_memory)
    return Ask(*amounts, bound_ms or ALL, -head.priority)


class Shelf:
    """A sorted list of similar lanes. `group` is None for the shelves that all groups without usage share."""

    __slots__ = ("_blocks", "_least", "family", "group", "key", "kind", "user")

    def __init__(self, group: str | None, kind: str, family: Need, key: Hashable, user: str = "") -> None:
        self.group, self.kind, self.family, self.key, self.user = group, kind, family, key, user
        self._blocks: list[list[Entry]] = []
        self._least: list[Ask | None] = []  # of each block; None: not computed yet

    def __bool__(self) -> bool:
        return bool(self._blocks)

    def __lt__(self, other: Shelf) -> bool:
        return False  # if a lane has changed shelves, it has two turns: either may come first

    def first(self) -> Entry:
        return self._blocks[0][0]

    def put(self, entry: Entry) -> None:
        blocks = self._blocks
        if not blocks:
            blocks.append([entry])
            self._least.append(entry[3])
            return
        at = min(bisect_left(blocks, entry, key=_last), len(blocks) - 1)
        block, least = blocks[at], self._least[at]
        block.insert(bisect_left(block, entry), entry)
        if least is not None:
            self._least[at] = _least_of((least, entry[3]))
        if len(block) > BLOCK:
            blocks[at : at + 1] = [block[: BLOCK // 2], block[BLOCK // 2 :]]
            self._least[at : at + 1] = [None, None]

    def drop(self, entry: Entry) -> None:
        at = bisect_left(self._blocks, entry, key=_last)
        block = self._blocks[at]
        del block[bisect_left(block, entry)]
        self._least[at] = None
        if not block:
            del self._blocks[at], self._least[at]

    def move(self, old: Entry, new: Entry) -> bool:
        """Replaces an entry in place by a later one with the same request, unless that would break the order."""
        at = bisect_left(self._blocks, old, key=_last)
        block = self._blocks[at]
        n = bisect_left(block, old)
        behind = block[n + 1] if n + 1 < len(block) else self._blocks[at + 1][0] if at + 1 < len(self._blocks) else None
        if new < old or (behind is not None and behind < new):
            return False
        block[n] = new
        return True

    def following(self, after: Place, limits: Sequence[Ask], count: Callable[[int], None]) -> Entry | None:
        """The first lane after `after` that is within one of the limits. `count` receives the number of blocks and
        lanes examined."""
        if not limits:
            return None
        blocks = self._blocks
        behind = (after[0], after[1] + 1)
        looked = 0
        for at in range(bisect_left(blocks, behind, key=_last), len(blocks)):
            looked += 1
            least = self._least[at]
            if least is None:
                first = blocks[at][0]
                if first >= behind and any(map(first[3].fits, limits)):  # usual when lanes are placed one after another
                    count(looked)
                    return first
                least = self._least[at] = _least_of([entry[3] for entry in blocks[at]])
            if not any(map(least.fits, limits)):
                continue
            for entry in blocks[at]:
                looked += 1
                if entry >= behind and any(map(entry[3].fits, limits)):
                    count(looked)
                    return entry
        count(looked)
        return None

    def upto(self, unimportance: int) -> Iterator[Entry]:
        """The lanes of at least this importance, in order."""
        for block in self._blocks:
            if block[0][0] > unimportance:
                return
            yield from block[: bisect_right(block, (unimportance, ALL))]


def _last(block: list[Entry]) -> tuple[Any, ...]:
    return block[-1]


def _least_of(asks: Sequence[Ask]) -> Ask:
    return Ask(*map(min, zip(*asks, strict=True)))


class Shelves:
    """All lanes that have a job to place. Each group with any usage has its own shelves."""

    def __init__(self) -> None:
        self.of: dict[str | None, dict[Hashable, Shelf]] = {}  # by group; None: those without any use
        # lane -> (shelf, entry, group, need, time limit)
        self._where: dict[int, tuple[Shelf, Entry, str, Need, int]] = {}
        self._many = 0
        self._new: dict[str, set[int]] = {}  # lanes of groups without any use
        self.kinds: Counter[str] = Counter()
        self.looked = 0  # total number of blocks and lanes examined

    def __iter__(self) -> Iterator[Shelf]:
        return (shelf for mine in self.of.values() for shelf in mine.values())

    def __len__(self) -> int:
        return len(self._where)

    def put(
        self, number: int, head: Head, need: Need, bound_ms: int, group: str, kind: str, *, had: bool, user: str = ""
    ) -> Shelf:
        """Inserts or repositions a lane. `had` is whether its group has any usage."""
        known = self._where.get(number)
        if known is not None:
            its, entry, *same = known
            if same == [group, need, bound_ms] and entry[0] == -head.priority and (its.kind, its.user) == (kind, user):
                new = (entry[0], head.seq, number, entry[3])
                if (its.group is not None) == had and its.move(entry, new):
                    self._where[number] = (its, new, group, need, bound_ms)
                    return its
            self.drop(number)
        ask = ask_of(need, bound_ms, head)
        entry = (-head.priority, head.seq, number, ask)
        family = family_of(need)
        own = group if had else None
        mine = self.of.setdefault(own, {})
        key: Hashable = (kind, user, family, tuple([amount.bit_length() for amount in ask[:6]]))
        shelf = mine.get(key)
        if shelf is None and self._many >= MANY:
            family = family_of(ANYTHING if need.gpus else NOTHING)
            key = (kind, user, family)
            shelf = mine.get(key)
        if shelf is None:
            shelf = mine[key] = Shelf(own, kind, family, key, user)
            self._many += 1
        shelf.put(entry)
        self._where[number] = (shelf, entry, group, need, bound_ms)
        if not had:
            self._new.setdefault(group, set()).add(number)
        self.kinds[kind] += 1
        return shelf

    def drop(self, number: int) -> None:
        known = self._where.pop(number, None)
        if known is None:
            return
        shelf, entry, group, *_ = known
        shelf.drop(entry)
        if not shelf:
            self._many -= 1
            mine = self.of[shelf.group]
            del mine[shelf.key]
            if not mine:
                del self.of[shelf.group]
        if shelf.group is None:
            self._new[group].discard(number)
            if not self._new[group]:
                del self._new[group]
        self.kinds[shelf.kind] -= 1
        if not self.kinds[shelf.kind]:
            del self.kinds[shelf.kind]

    def lanes_without_use(self, group: str) -> list[int]:
        """The group's lanes on the shared shelves. They must be `put` again once the group has any usage."""
        return sorted(self._new.get(group, ()))

    def has(self, shelf: Shelf, number: int) -> bool:
        return self._where[number][0] is shelf

    def fits(self, number: int, limits: Sequence[Ask]) -> bool:
        """Whether what the lane's first job asks for stays within one of these limits."""
        return any(map(self._where[number][1][3].fits, limits))

    def count_looked(self, looked: int) -> None:
        self.looked += looked

    def as_urgent_as(self, priority: int) -> bool:
        """Whether any first job has at least this priority."""
        return any(shelf.first()[0] <= -priority for shelf in self)
