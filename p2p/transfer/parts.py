"""Numbers a tree's chunks, file by file and each distinct file once.

A request names chunks as ranges, such as ``0-5,9``. The response is their concatenated bytes.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterable, Iterator
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from p2p.transfer.content import (
    CHUNK_BYTES,
    DIGEST_BYTES,
    chunk_length,
    chunks_to_copy,
    count_chunks,
    digest_of,
    read_sparse,
)
from p2p.transfer.tree import Entry, Tree

_RANGES = re.compile(r"[0-9]{1,9}(-[0-9]{1,9})?(,[0-9]{1,9}(-[0-9]{1,9})?)*")


class BadParts(ValueError):
    """Ranges that are invalid for this tree."""


class FileChunk(NamedTuple):
    """One chunk of a file."""

    object: str
    offset: int
    length: int
    digest: bytes

    def read_from(self, path: Path) -> bytes | None:
        """This chunk of a local file, or None if the file has other content there. Blocks. Raises OSError."""
        with path.open("rb") as file:
            data = read_sparse(file.fileno(), self.length, self.offset)
        return data if digest_of(data) == self.digest else None


class Parts:
    """The chunks of one tree, by number."""

    def __init__(self, tree: Tree) -> None:
        self.tree = tree
        by_id: dict[str, Entry] = {}
        for entry in tree.entries:
            if entry.size:  # only a file has one
                by_id.setdefault(entry.object, entry)
        self.objects = list(by_id)
        self._entries = list(by_id.values())
        self._firsts = [0]  # the number of each file's first chunk, and the number of all chunks
        self.lengths: list[int] = []  # of each chunk
        for entry in self._entries:
            if entry.size <= CHUNK_BYTES:
                self.lengths.append(entry.size)
            else:
                last = count_chunks(entry.size) - 1
                self.lengths += [CHUNK_BYTES] * last
                self.lengths.append(chunk_length(entry.size, last))
            self._firsts.append(len(self.lengths))

    def __len__(self) -> int:
        return self._firsts[-1]

    def __getitem__(self, number: int) -> FileChunk:
        at = bisect_right(self._firsts, number) - 1
        entry, chunk = self._entries[at], number - self._firsts[at]
        digest = entry.content[chunk * DIGEST_BYTES : (chunk + 1) * DIGEST_BYTES]
        return FileChunk(self.objects[at], chunk * CHUNK_BYTES, self.lengths[number], digest)

    def of_objects(self, ids: Iterable[str]) -> Iterator[int]:
        """The numbers of all chunks of these files, in order. The cost does not depend on the size of the tree."""
        for at in sorted({self._positions[id] for id in ids}):
            yield from range(self._firsts[at], self._firsts[at + 1])

    def to_copy(self, ids: Iterable[str] | None = None) -> Iterator[int]:
        """As `of_objects`, by default for all files, without the parts that are known to be zeros."""
        for at in range(len(self.objects)) if ids is None else sorted({self._positions[id] for id in ids}):
            first, entry = self._firsts[at], self._entries[at]
            if entry.size <= CHUNK_BYTES:
                yield first
            else:
                yield from (first + chunk for chunk in chunks_to_copy(entry.content))

    def size_of(self, id: str) -> int:
        return self._entries[self._positions[id]].size

    @cached_property
    def _positions(self) -> dict[str, int]:
        return {id: at for at, id in enumerate(self.objects)}

    def sizes(self) -> dict[str, int]:
        """The size of each file that has content, by id."""
        return {id: entry.size for id, entry in zip(self.objects, self._entries, strict=True)}

    def parse(self, text: str) -> list[int]:
        """The numbers in ``0-5,9``. Raises BadParts."""
        if not _RANGES.fullmatch(text):
            raise BadParts("must be numbers of parts, such as 0-5,9")
        found: list[int] = []
        for span in text.split(","):
            first, _, last = span.partition("-")
            low, high = int(first), int(last or first)
            if low > high or high >= len(self) or (found and low <= found[-1]):
                raise BadParts(f"{span!r} is not in order, or beyond the {len(self)} parts that there are")
            found.extend(range(low, high + 1))
        return found


def ranges(numbers: Iterable[int]) -> str:
    """Formats ascending numbers as ``0-5,9``."""
    spans: list[list[int]] = []
    for number in numbers:
        if spans and spans[-1][1] == number - 1:
            spans[-1][1] = number
        else:
            spans.append([number, number])
    return ",".join(f"{first}-{last}" if first < last else str(first) for first, last in spans)


def batches(parts: Parts, numbers: Iterable[int], *, size: int, spans: int) -> Iterator[list[int]]:
    """Splits the numbers into requests of about `size` bytes and at most `spans` ranges."""
    batch: list[int] = []
    weight = breaks = 0
    for number in numbers:
        gap = bool(batch) and batch[-1] != number - 1
        if batch and (weight >= size or breaks + gap >= spans):
            yield batch
            batch, weight, breaks, gap = [], 0, 0, False
        batch.append(number)
        weight += parts.lengths[number]
        breaks += gap
    if batch:
        yield batch
