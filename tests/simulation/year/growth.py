"""Measures what must not grow with age: the disks' bytes and inodes, the queue's database and the leader's memory."""

from __future__ import annotations

import asyncio
import gc
import logging
import sys
from collections import Counter, deque
from collections.abc import Iterator
from functools import cache
from statistics import fmean
from types import FunctionType, ModuleType
from typing import NamedTuple

from coordination.reads.reader import QueueReader
from tests.simulation.learning.growth import check_tables
from tests.simulation.learning.ledger import Ledger
from tests.simulation.world import Violation
from tests.simulation.year import history
from tests.simulation.year.disks import Disks
from tests.simulation.year.nodes import Node

TOLERANCE = 0.1
NOISE_BYTES = 20_000  # in the memory of one class
TABLES_OF_VERSIONS = (
    *("lineage", "version_times", "version_facts", "version_holds", "job_descent", "readings", "cuts"),
    *("dropped_versions", "keep_rules", "name_keeps", "trimmed_names", "missed_versions", "used_versions", "streaks"),
)
_CACHED = type(cache(int))
_FOREIGN = (type, ModuleType, asyncio.AbstractEventLoop, asyncio.Future, asyncio.Handle, logging.Logger)


class Sizes(NamedTuple):
    bytes: float
    inodes: float
    database: float  # bytes
    memory: float  # bytes

    @classmethod
    def mean(cls, samples: list[Sizes]) -> Sizes:
        return cls(*map(fmean, zip(*samples, strict=True)))


def measure(disks: Disks, reader: QueueReader, memory: Counter[str]) -> Sizes:
    """The database counts without its free pages, which only reflect its busiest day. `history` has its own check."""
    ((database,),) = reader.query(
        "SELECT (page_count - freelist_count) * page_size "
        "FROM pragma_page_count, pragma_freelist_count, pragma_page_size",
        (),
    )
    return Sizes(
        sum(disk.used.bytes for disk in disks.existing()),
        sum(disk.used.inodes for disk in disks.existing()),
        database - history.size_bytes(reader),
        memory.total(),
    )


def check_small_tables(reader: QueueReader, now_ms: int) -> None:
    """Their rows are so short that the size of the database would hide a leak for months."""
    check_tables(reader, Ledger(), now_ms, only=TABLES_OF_VERSIONS)


def memory_by_owner(leader: Node) -> Counter[str]:
    """The bytes of the objects that the leader refers to, by the product's class or cache that is nearest to each."""
    sizes, seen = Counter[str](), set[int]()
    waiting = deque((part, "") for part in (leader.dispatcher, *leader.loops))
    waiting.extend(_caches())
    while waiting:
        item, owner = waiting.popleft()
        module = type(item).__module__
        if id(item) in seen or isinstance(item, _FOREIGN) or module.startswith("tests."):
            continue
        seen.add(id(item))
        if module.startswith(("coordination.", "p2p.")) and not isinstance(item, tuple):
            owner = type(item).__name__
        sizes[owner] += sys.getsizeof(item)
        parts = (item.__closure__ or ()) if isinstance(item, FunctionType) else gc.get_referents(item)
        waiting.extend((part, owner) for part in (*parts, *(item if type(item) is dict else ())))
    return sizes


def _caches() -> Iterator[tuple[object, str]]:
    """The product's functions that cache their results, with their names."""
    for name, module in list(sys.modules.items()):
        for function in vars(module).values() if name.startswith(("coordination.", "p2p.")) else ():
            if isinstance(function, _CACHED):
                yield function, function.__name__


def compare_memory(early: list[Counter[str]], late: list[Counter[str]]) -> None:
    """Most of the memory is in buffers of a fixed size, which would hide the growth of a small dictionary."""
    for owner in late[-1]:
        before, after = max(day[owner] for day in early), min(day[owner] for day in late)
        if after > before * (1 + TOLERANCE) + NOISE_BYTES:
            raise Violation("growth", f"memory of {owner}: {before:,} in the second month, and {after:,} in the last")


def compare(early: Sizes, late: Sizes) -> None:
    for what, before, after in zip(Sizes._fields, early, late, strict=True):
        if abs(after - before) > TOLERANCE * before:
            raise Violation("growth", f"{what}: {before:,.0f} in the second month, and {after:,.0f} in the last")
