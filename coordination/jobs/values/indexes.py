"""The index syntax of job arrays, as in Slurm: ``1-1000:10``, ``1,5,9-20%4``. Pure.

`coordination.queue.arrays` describes how the queue stores an array and when it creates the members.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from itertools import pairwise
from typing import NamedTuple

MAX_MEMBERS = 100_000
MAX_INDEX = 9_999_999
MAX_ARRAY_BYTES = 512 << 20  # the total size of the specs of all members
PLACEHOLDER = "{array_index}"
_PART = re.compile(r"([0-9]{1,8})(?:-([0-9]{1,8})(?::([0-9]{1,8}))?)?")


class Indexes(NamedTuple):
    """The indexes of an array, in order. At most `at_once` members run concurrently; 0 means no limit."""

    spans: tuple[range, ...]
    at_once: int

    @property
    def size(self) -> int:
        return sum(map(len, self.spans))

    def at(self, position: int) -> int:
        """The index of the member at this position."""
        for span in self.spans:
            if position < len(span):
                return span[position]
            position -= len(span)
        raise IndexError("the position is beyond the last run")

    def position(self, index: int) -> int | None:
        """The position of the member with this index, or None if there is no such member."""
        before = 0
        for span in self.spans:
            if index in span:
                return before + span.index(index)
            before += len(span)
        return None


@lru_cache(maxsize=1_024)
def parse(text: str) -> Indexes:
    """Parses indexes: ``"1-1000"``, ``"1-1000:10"``, ``"1,5,9-20"``, each with or without ``%K`` at the end. Raises
    ValueError with a message for the user."""
    listed, throttled, most = text.replace(" ", "").partition("%")
    if throttled and not (most.isascii() and most.isdigit() and len(most) <= 6 and int(most) > 0):
        raise ValueError(f"what follows % must be the maximum number of concurrent runs, not {most[:20]!r}")
    spans = []
    for part in listed.split(","):
        match = _PART.fullmatch(part)
        if match is None:
            raise ValueError(
                f"{part[:20]!r} is neither an index nor a range; write '1-1000', '1-1000:10' or '1,5,9-20'"
            )
        first, step = int(match[1]), int(match[3] or 1)
        last = int(match[2] or first)
        if last > MAX_INDEX:
            raise ValueError(f"{last} is larger than the maximum index, {MAX_INDEX}")
        if last < first or step < 1:
            raise ValueError(f"{part[:20]!r} has no runs")
        spans.append(range(first, last + 1, step))
    indexes = Indexes(tuple(spans), int(most or 0))
    if indexes.size > MAX_MEMBERS:
        raise ValueError(f"at most {MAX_MEMBERS} runs per array, but this one has {indexes.size}")
    ordered = sorted(spans, key=lambda span: span[0])
    if any(before[-1] >= span[0] for before, span in pairwise(ordered)):
        _refuse_repeated(spans)
    return indexes


def _refuse_repeated(spans: Iterable[range]) -> None:
    """Raises ValueError if an index occurs twice. This visits every member, so it is called only if spans overlap."""
    seen: set[int] = set()
    for span in spans:
        both = seen.intersection(span)
        if both:
            raise ValueError(f"index {min(both)} occurs twice")
        seen.update(span)
