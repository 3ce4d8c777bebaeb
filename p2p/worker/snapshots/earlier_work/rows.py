"""Compares the bytes that an attempt has added to a file with those that the job had written before. Pure.

A program that writes the same file again from its start also seems to have added to it. So only added rows that go
back to the beginning show anything.
"""

from __future__ import annotations

import re
from typing import NamedTuple

WINDOW_BYTES = 1 << 16
DISTINCT_ROWS, ANY_ROWS = 3, 20  # this many do not recur by chance
COUNTED_ROWS = 3
_INTEGER = re.compile(rb"(?<![\d.])\d{1,18}(?!\d|\.\d)")


class Appended(NamedTuple):
    """The `first` and the `last` bytes of the earlier content, and the first that were `added`. Each has at most
    `WINDOW_BYTES`."""

    first: bytes
    last: bytes
    added: bytes

    @property
    def _beginnings(self) -> tuple[bytes, bytes]:
        """A header may have been written only once."""
        return self.first, self.first.partition(b"\n")[2]

    @property
    def repeated(self) -> list[bytes]:
        """The earlier rows, if the added ones begin with all of them. Content that repeats itself anyway is no sign."""
        for earlier in self._beginnings:
            half = len(earlier) // 2
            if earlier and self.added.startswith(earlier) and earlier.find(earlier[half:]) == half:
                return earlier.splitlines()
        return []

    @property
    def is_surely_repeated(self) -> bool:
        return len(set(self.repeated)) >= DISTINCT_ROWS or len(self.repeated) >= ANY_ROWS

    @property
    def counts_again(self) -> bool:
        """Whether a column that numbers the rows starts again. It does not count if another one has gone on to its
        next value, as in a nested loop."""
        last = _columns(self.last.splitlines()[-2:])
        for added in (self.added, self.added.partition(b"\n")[2]):
            new = _columns(added.splitlines()[:COUNTED_ROWS])
            pairs = zip(last, new, strict=False)
            if any(len({*old}) == 1 and later[0] == old[0] + 1 for old, later in pairs):
                return False
            for earlier in self._beginnings:
                pairs = zip(_columns(earlier.splitlines()[:COUNTED_ROWS]), new, strict=False)
                if any(old == later and len({*old}) == COUNTED_ROWS for old, later in pairs):
                    return True
        return False

    @property
    def most_rows(self) -> int:
        return max(self.first.count(b"\n"), self.added.count(b"\n"))


def _columns(rows: list[bytes]) -> list[tuple[int, ...]]:
    """The integers in these rows, by their position."""
    return list(zip(*(map(int, _INTEGER.findall(row)) for row in rows), strict=False))
