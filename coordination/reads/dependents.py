"""Finds the jobs and arrays that depend on a given one, including those that have finished.

The table ``deps`` has only unresolved dependencies, so this searches the specs. A dependent always has a higher number
than its dependency, and its list of dependencies never changes. Each block of numbers is therefore read once and
cached, and a repeated search reads only the jobs that were submitted since.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

from coordination.queue.specs import of_template

BLOCK = 2_048  # numbers
MOST_READ = 20 * BLOCK  # numbers that one search may read, because other queries wait for it
MOST_BLOCKS = 1_000  # that one search covers
MOST_LINKS = 100_000  # that one search covers; the cache is dropped at twice as many
_JOBS = """
    SELECT seq, json_extract(CAST(spec AS TEXT), '$.depends_on', '$.depends_on_list') FROM jobs
    WHERE seq BETWEEN ? AND ? AND NOT instr(id, '.') AND instr(spec, CAST('"depends_on' AS BLOB))
"""
_ARRAYS = (
    """SELECT seq, template FROM arrays WHERE seq BETWEEN ? AND ? AND instr(template, CAST('"depends_on' AS BLOB))"""
)
_EXISTING = """
    SELECT coalesce(j.id, a.id) AS found FROM json_each(?) e
    LEFT JOIN jobs j ON j.seq = e.value LEFT JOIN arrays a ON a.seq = e.value WHERE found IS NOT NULL LIMIT ?
"""


def step_of(dep: str) -> str:
    """The job or array in a dependency such as ``ID.3:ended``. A member stands for its array."""
    return dep.partition(":")[0].partition(".")[0]


def listed(execute: Callable[[str, Any], Any], depends_on: list[str] | None, number: int | None) -> list[str]:
    """The dependencies of a spec with these values of ``depends_on`` and ``depends_on_list``."""
    rows = execute("SELECT ids FROM lists WHERE list = ?", (number,)).fetchall() if number is not None else ()
    return list(json.loads(rows[0][0]) if rows else depends_on or ())


@dataclass(slots=True)
class _Block:
    """`groups` has, for each dependency, the numbers of its dependents. Jobs with equal dependencies share a group."""

    next: int  # the first number that has not been read
    links: int = 0
    groups: dict[str, list[list[int]]] = field(default_factory=dict)


class Dependents:
    """Runs on the thread of its `QueueReader`. Call `begin` before the lookups of one search."""

    def __init__(self, execute: Callable[[str, Any], Any]) -> None:
        self._execute = execute
        self._blocks: dict[int, _Block] = {}
        self._last = self._may_read = self._may_link = 0
        self._covered: set[int] = set()
        self.is_complete = True  # False if the search stopped at a limit; a later one may get further

    def begin(self, last_number: int) -> None:
        if sum(block.links for block in self._blocks.values()) > 2 * MOST_LINKS or len(self._blocks) > 2 * MOST_BLOCKS:
            self._blocks.clear()
        self._last, self._may_read, self._may_link = last_number, MOST_READ, MOST_LINKS
        self._covered, self.is_complete = set(), True

    def of(self, id: str, number: int, limit: int) -> list[str]:
        """The ids of the oldest dependents of this job or array that still exist."""
        numbers = sorted({seq for block in self._after(number) for group in block.groups.get(id, ()) for seq in group})
        return [found for (found,) in self._execute(_EXISTING, (json.dumps(numbers), limit)).fetchall()]

    def _after(self, number: int) -> Iterator[_Block]:
        for index in range(number // BLOCK, self._last // BLOCK + 1):
            if index not in self._covered and not self._cover(index):
                self.is_complete = False
                return
            yield self._blocks[index]

    def _cover(self, index: int) -> bool:
        """Brings a block up to date, unless that exceeds a limit of this search."""
        block, last = self._blocks.get(index) or _Block(index * BLOCK), min((index + 1) * BLOCK - 1, self._last)
        if self._may_link <= 0 or len(self._covered) >= MOST_BLOCKS or last - block.next >= self._may_read:
            return False
        if block.next <= last:
            self._may_read -= last + 1 - block.next
            self._read(block, last)
        self._blocks[index] = block
        self._covered.add(index)
        self._may_link -= block.links
        return True

    def _read(self, block: _Block, last: int) -> None:
        groups: defaultdict[str, list[int]] = defaultdict(list)
        for seq, named in self._execute(_JOBS, (block.next, last)).fetchall():
            groups[named].append(seq)
        for seq, template in self._execute(_ARRAYS, (block.next, last)).fetchall():
            spec = of_template(template)
            groups[json.dumps([spec.get("depends_on"), None])].append(seq)
        for named, group in groups.items():
            steps = set(map(step_of, listed(self._execute, *json.loads(named))))
            block.links += len(steps) + len(group)
            for step in steps:
                block.groups.setdefault(step, []).append(group)
        block.next = last + 1
