"""Reads files of a tree from this node's store or from other nodes, without storing the tree here. Blocks."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, suppress
from itertools import count
from typing import NamedTuple

from coordination.http.link import Address, Link, LinkBroken, LinkRefused
from p2p.filestore.storing.store import Missing, Store
from p2p.transfer.content import CHUNK_BYTES, digest_of
from p2p.transfer.download import Unavailable, fetch_tree
from p2p.transfer.parts import Parts, ranges
from p2p.transfer.tar_layout import Segment, length_of
from p2p.transfer.tree import Entry, Tree

MOST_PIECES = 600  # in one block, so that the numbers of its parts fit into a URL


class _Slice(NamedTuple):
    """The bytes from `begin` to `end` of the part with this number."""

    number: int
    begin: int
    end: int


class TreeReader:
    """For one thread at a time. Every chunk is checked against its digest."""

    def __init__(self, root: str, store: Store, sources: Sequence[Address], parts: Parts | None = None) -> None:
        """`sources` are asked in this order for what the store lacks. The tree's list is read unless the caller has its
        `parts`. Raises Unavailable."""
        self._store, self._sources = store, list(sources)
        self._parts = Parts(self._list(root)) if parts is None else parts
        self.tree = self._parts.tree

    def _list(self, root: str) -> Tree:
        with suppress(Missing):
            return self._store.tree(root)
        return self._store.remains(root) or fetch_tree(root, self._sources)

    def content(self, entry: Entry) -> bytes:
        """All bytes of a file. Raises Unavailable."""
        return b"".join(self.stream([entry], 0, entry.size))

    def stream(self, segments: Iterable[Segment], begin: int, end: int) -> Iterator[bytes]:
        """The bytes from `begin` to `end` of the concatenated segments, in blocks of about one chunk. The small files
        of a block take one request. Raises Unavailable."""
        block: list[bytes | _Slice] = []
        size = 0
        for piece in self._pieces(segments, begin, end):
            block.append(piece)
            size += len(piece) if isinstance(piece, bytes) else piece.end - piece.begin
            if size >= CHUNK_BYTES or len(block) == MOST_PIECES:
                yield self._joined(block)
                block, size = [], 0
        if block:
            yield self._joined(block)

    def _pieces(self, segments: Iterable[Segment], begin: int, end: int) -> Iterator[bytes | _Slice]:
        position = 0
        for segment in segments:
            if position >= end:
                return
            first, last = max(begin - position, 0), min(end - position, length_of(segment))
            position += length_of(segment)
            if first >= last:
                continue
            if isinstance(segment, bytes):
                yield segment[first:last]
                continue
            for at, number in zip(count(0, CHUNK_BYTES), self._parts.of_objects([segment.object])):
                if first - CHUNK_BYTES < at < last:
                    yield _Slice(number, max(first - at, 0), min(last - at, CHUNK_BYTES))

    def _joined(self, block: list[bytes | _Slice]) -> bytes:
        chunks = self._chunks({piece.number for piece in block if isinstance(piece, _Slice)})
        return b"".join(
            piece if isinstance(piece, bytes) else chunks[piece.number][piece.begin : piece.end] for piece in block
        )

    def _chunks(self, numbers: set[int]) -> dict[int, bytes]:
        found: dict[int, bytes] = {}
        problems = []
        for number in numbers:
            with suppress(OSError):
                if (data := self._store.read_part(self._parts[number])) is not None:
                    found[number] = data
                else:
                    problems = ["the copy on this node is damaged"]
        if len(found) < len(numbers):
            with suppress(OSError):
                self._store.check(self.tree.root)
        while missing := sorted(numbers - found.keys()):
            if not self._sources:
                raise Unavailable("; ".join(problems) or "no node that can be reached has it")
            if problem := self._fetch(self._sources[0], missing, found):
                problems.append(problem)
                del self._sources[0]
        return found

    def _fetch(self, source: Address, numbers: list[int], found: dict[int, bytes]) -> str:
        """Adds these chunks to `found`. Returns why that failed, or ""."""
        path = f"/trees/{self.tree.root}/parts?parts={ranges(numbers)}"
        try:
            with closing(Link(source)) as link, link.get(path) as body:
                for number in numbers:
                    part = self._parts[number]
                    data = body.read(part.length)
                    if digest_of(data) != part.digest:
                        return f"the copy on {source.node} is damaged"
                    found[number] = data
        except (LinkBroken, LinkRefused) as error:
            return str(error)
        return ""
